package client_test

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

// Older nodes take a claim without on_lapse for one with "retry".
func TestAClaimAlwaysSendsOnLapse(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		for given, want := range map[client.OnLapse]string{"": "block", client.Block: "block", client.Retry: "retry"} {
			sent := make(chan map[string]any, 1)
			node := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				var body map[string]any
				if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
					t.Error(err)
				}
				sent <- body
				say(201, grant)(w, r)
			}))
			if _, err := dial(t, []string{node.URL}).Claim(patient(t), "k", client.ClaimOptions{OnLapse: given}); err != nil {
				t.Fatal(err)
			}
			if got := (<-sent)["on_lapse"]; got != want {
				t.Errorf("OnLapse %q is sent as %v, want %s", given, got, want)
			}
		}
	})
}
