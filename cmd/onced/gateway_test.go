package main

import (
	"net/http"
	"net/url"
	"testing"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/loopback"
)

func TestOneAddressMayMeanAnotherServiceOnEachHost(t *testing.T) {
	for address, onEveryHost := range map[string]bool{
		"http://10.0.0.7:9900": true, "https://pay.internal": true, "http://[2001:db8::1]": true,
		"http://127.0.0.1:9900": false, "http://[::1]:9900": false, "http://localhost": false, "http://payments": false,
	} {
		u, err := url.Parse(address)
		if same := upstreamDigest([]*url.URL{u}) == protocol.HashHex(address, 8); err != nil || same != onEveryHost {
			t.Errorf("%s: the same on every host: %v (%v)", address, same, err)
		}
	}
}

func TestAGatewayTakesANewTokenOnlyIfANodeAcceptsIt(t *testing.T) {
	for code, want := range map[int]bool{http.StatusNoContent: true, http.StatusUnauthorized: false} {
		c, renewed := &gatewayCmd{Nodes: []string{loopback.Refusing(t), newStandIn(t, code, "").addr()}}, false
		_ = c.reportSettings(t.Context(), status.Gateway{}, func() { renewed = true }) // the first node does not run
		if renewed != want {
			t.Errorf("after %d: renewed is %v", code, renewed)
		}
	}
}
