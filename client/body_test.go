package client_test

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

// behind returns the service behind an outer handler that calls first.
func (s *service) behind(first func(*http.Request)) *service {
	return &service{t: s.t, http: virtual.NewServer(s.t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		first(r)
		s.http.Config.Handler.ServeHTTP(w, r)
	}))}
}

const urlEncoded = "Content-Type: application/x-www-form-urlencoded"

func checkCSRF(r *http.Request) { r.FormValue("token") }

func TestABodyThatAnOuterHandlerHasReadIsRefused(t *testing.T) {
	const upload = "--b\r\nContent-Disposition: form-data; name=\"f\"; filename=\"f\"\r\n\r\na\r\n--b--\r\n"
	chunked := func(r *http.Request) { r.ContentLength = -1; checkCSRF(r) }
	for name, tt := range map[string]struct {
		outer       func(*http.Request)
		media, body string
	}{
		"a form":               {checkCSRF, urlEncoded, "amount=10"},
		"a chunked form":       {chunked, urlEncoded, "amount=10"},
		"a chunked upload":     {chunked, "Content-Type: multipart/form-data; boundary=b", upload},
		"all but a line break": {func(r *http.Request) { io.CopyN(io.Discard, r.Body, 2) }, "Content-Type: application/json", "10\n"},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			s := serve(t, created)
			s.behind(tt.outer).post("form", tt.body, tt.media).refused(500, client.ErrInternal)
			s.ran(0)
			s.post("form", tt.body, tt.media).is(201, "order "+tt.body, false) // nothing was claimed
		})
	}
}

func TestOuterHandlersThatLeaveTheRequestComparable(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, created)
		s.behind(checkCSRF).post("empty", "", urlEncoded).is(201, "order ", false)
		s.behind(checkCSRF).post("blank", "\n").is(201, "order \n", false)
		s.behind(checkCSRF).post("json", "{}", "Content-Type: application/json").is(201, "order {}", false)
		s.behind(checkCSRF).post("", "amount=10", urlEncoded).is(201, "order ", false)
		s.behind(func(r *http.Request) { r.Body = io.NopCloser(strings.NewReader("a")) }).post("unpacked", "packed").is(201, "order a", false)
		s.behind(func(r *http.Request) {
			var read bytes.Buffer
			r.Body = io.NopCloser(io.TeeReader(r.Body, &read))
			checkCSRF(r)
			r.Body = io.NopCloser(&read)
		}).post("restored", "amount=10", urlEncoded).is(201, "order amount=10", false)

		s = serve(t, created, func(cfg *client.MiddlewareConfig) {
			cfg.Fingerprint = func(r *http.Request, _ []byte) string { return r.PostForm.Encode() }
		}).behind(checkCSRF)
		s.post("own", "amount=10", urlEncoded).is(201, "order ", false)
		s.post("own", "amount=10", urlEncoded).is(201, "order ", true)
		s.post("own", "amount=990", urlEncoded).refused(422, client.ErrKeyReused)
	})
}
