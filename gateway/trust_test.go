package gateway

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/virtual"
)

// These tests show how far a gateway trusts what it has learned: from a check, a probe or an identity request.

// startChecked starts a gateway with the route /charges, in front of a ledger.
func startChecked(t *testing.T, route Settings) (*rig, *ledger) {
	service := startLedger(t)
	return startRig(t, 1, func(c *Config) {
		service.settling(c)
		c.Routes = []Route{{Path: "/charges", Settings: route}}
	}), service
}

var markedNone = says("none", protocol.LedgerHeader, "200")

// During a rollout, the probe can reach an instance with a new ledger, and the check one with an old ledger.
func TestAnUnmarkedNoneReleasesNoKey(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g, service := startChecked(t, Settings{Settle: "/outcome"})
		service.respondWith(func(w http.ResponseWriter, r *http.Request) bool {
			if r.Header.Get("Onced-Operation") == probeOperation {
				return markedNone(w, r)
			}
			return says("none")(w, r)
		})
		g.send(0, post("/charges?how=fails-after", "k", "x")).wants(500).first()
		g.send(0, post("/charges?how=fails-after", "k", "x")).wants(500).replay()
		service.wantsRuns(1)
	})
}

// After a rollback the ledger no longer marks, and must get no check after an error.
func TestAMarkedProbeExpires(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g, service := startChecked(t, Settings{Settle: "/outcome"})
		service.respondWith(markedNone)
		g.send(0, post("/charges?how=fails-before", "before", "x")).wants(500)
		service.respondWith(nil)
		g.gateways[0].routes[0].ledger.markedProbeAt.Add(-60_000) // a minute has passed
		earlier := len(service.asks())
		g.send(0, post("/charges?how=fails-after", "after", "x")).wants(500)
		if checks := service.asks()[earlier:]; len(checks) != 1 || checks[0].header.Get("Onced-Operation") != probeOperation {
			t.Errorf("the service got %v, want only a probe", checks)
		}
	})
}

func TestAnInheritedSettleDeclaresNoLedger(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g, service := startChecked(t, Settings{})
		service.respondWith(markedNone) // the handler does its work without the ledger
		g.send(0, post("/charges?how=fails-after", "k", "x")).wants(500).first()
		g.send(0, post("/charges?how=fails-after", "k", "x")).wants(500).replay()
		service.wantsRuns(1)
	})
}

func TestAMarkedDeclineOfACheckIsRecordedDespiteNotRecorded(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g, service := startChecked(t, Settings{Settle: "/outcome", NotRecorded: []int{402}})
		service.respondWith(says("402", protocol.LedgerHeader, "200"))
		g.send(0, post("/charges?how=lost-after", "k", "x")).wants(402).first()
		g.send(0, post("/charges?how=lost-after", "k", "x")).wants(402).replay()
		service.wantsRuns(1)
	})
}

// Only the preset webhook lets the key alone identify a request.
func TestOnLapseRetryStillComparesBodies(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Default.OnLapse = "retry" })
		g.awaitNewestLevel()
		g.send(0, post("/notes", "k", "one")).wants(200).first()
		g.send(0, post("/notes", "k", "another")).wantsProblem(422, "key-reused")
	})
}

func TestACachedIdentityHoldsForOneHost(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startAccounts(t)
		service.respondWith(func(w http.ResponseWriter, r *http.Request) { fmt.Fprintf(w, `{"sub":"ann at %s"}`, r.Host) })
		g := startRig(t, 1, service.asking)
		g.send(0, as("ann.1", "k", "Host", "one.example")).wants(201).first()
		g.send(0, as("ann.1", "k", "Host", "two.example")).wants(201).first()
		g.send(0, as("ann.1", "k", "Host", "one.example")).wants(201).replay().wantsBody("charge 1 of ann")
	})
}
