package remote

import (
	"net/http"
	"net/url"
	"testing"
	"testing/synctest"

	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/tests/virtual"
)

// The payment reaches a sidecar that has not heard from a node yet. Its retry has another kind of token.
func TestTheFirstPaymentOfAGatewayIsFoundInEveryScope(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes, reachable := startNodes(t, 1, viaRequests, nil), make(chan struct{})
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, api http.Handler) {
			<-reachable
			api.ServeHTTP(w, r)
		})
		service, _ := url.Parse(virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) })).URL)
		g, err := gateway.New(gateway.Config{
			Cluster: connect(t, nodes, nil), Upstreams: []*url.URL{service}, Dial: virtual.DialContext, Log: testLog(t),
			Routes: []gateway.Route{{Path: "/charges", Preset: "payment"}}, Default: gateway.Settings{Namespace: "authorization"},
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(g.Close)
		address, transport := virtual.NewServer(t, g).URL, virtual.Transport(t)
		pay := func(token string, want int) {
			r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, address+"/charges", nil)
			r.Header = http.Header{"Idempotency-Key": {"8e03978e-40d5-43e8-bc93-6894a57f9324"}, "Authorization": {"Bearer " + token}}
			res, err := transport.RoundTrip(r)
			if err != nil {
				t.Error(err)
			} else if res.Body.Close(); res.StatusCode != want {
				t.Errorf("with the token %s, the status is %d, want %d", token, res.StatusCode, want)
			}
		}
		go func() {
			synctest.Wait()
			close(reachable)
		}()
		pay("e30.eyJzdWIiOiJhbm4ifQ.c2ln", http.StatusCreated) // a JWT with the sub ann
		pay("opaque", http.StatusConflict)
	})
}
