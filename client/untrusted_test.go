package client_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/internal/tests/virtual"
)

func TestAnUnknownCAIsNamedThoughLaterHandshakesTimeOut(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		untrusted := &tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}}
		var tried atomic.Bool
		c := dial(t, []string{"https://127.0.0.1:1"}, sendsWith(func(r *http.Request) (*http.Response, error) {
			if !tried.Swap(true) {
				return nil, untrusted
			}
			<-r.Context().Done()
			return nil, r.Context().Err()
		}))
		if _, err := c.GetResource(t.Context(), "a"); !errors.Is(err, untrusted) || !strings.Contains(err.Error(), "unknown authority") {
			t.Errorf("the error does not say why: %v", err)
		}
	})
}
