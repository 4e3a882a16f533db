package gateway

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// internal/protocol tests every verdict. These tests show that a gateway gets the facts, and acts on the verdict.

func TestAChangedResponseOfTheLedgerIsVerified(t *testing.T) {
	t.Parallel()
	for name, oldMark := range map[string]bool{"status": false, "1": true} {
		virtual.Run(t, name, func(t *testing.T) {
			p := startPayments(t, shopKind{ledger: "marked", oldMark: oldMark}, settledPayment)
			for i, f := range []fault{errorPage500, expiresAfter, forbidsAfter, cutShort, rejectsAfter} {
				order := fmt.Sprint("order", i)
				p.fail(order, f)
				p.send(0, buying("/charges", order, ann1...)).wants(201).first().wantsBody("order " + order).wantsHeader("Onced-Ledger")
				p.send(0, post("/.well-known/onced/cancel", order+uuid, `{"path":"/charges"}`, ann2...)).wantsProblem(409, "completed")
				p.wantsCharges(order, 1, 1)
			}
			if oldMark {
				eventually.True(t, "the advice", func() bool { return strings.Contains(p.log.String(), protocol.MarkNamesNoStatus) })
				return
			}
			p.fail("form", confirms)
			p.send(0, buying("/charges", "form", ann1...)).wants(303).first().wantsHeader("Onced-Ledger")
			p.send(0, buying("/charges", "form", ann1...).withKey("tab")).wantsProblem(409, "same-request")
		})
	}
}

func TestAStrangersRefusalCausesNoCheck(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{ledger: "marked"}, Settings{Preset: config.PresetPayment, Settle: "/charges/outcome"})
		p.shop.with(func() { p.shop.ended[ann1[1]] = true })
		p.send(0, buying("/charges", "a", ann1...)).wants(401).wantsHeader("Idempotency-TTL")
		p.shop.with(func() {
			if len(p.shop.checks) > 0 {
				t.Errorf("the service got the checks %v", p.shop.checks)
			}
		})
	})
}

func TestALedgerThatDoesNotMarkGetsOnlyProbes(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{ledger: "unmarked"}, settledPayment)
		p.fail("a", failsAfter)
		p.send(0, buying("/charges", "a", ann1...)).wants(500).first()
		p.shop.with(func() {
			if len(p.shop.checks) != 1 || p.shop.checks[0].Get("Onced-Operation") != probeOperation {
				t.Errorf("the service got the checks %v", p.shop.checks)
			}
		})
	})
}

func TestARedirectBeforeTheLedgerIsNoPurchaseAtAnyGateway(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{ledger: "marked"}, settledPayment, settledPayment)
		p.send(0, buying("/charges", "first", ann1...)).wants(201) // gateway 1 has seen nothing
		for gateway, order := range []string{"warm", "cold"} {
			p.fail(order, wantsTerms)
			p.send(gateway, buying("/charges", order, ann1...)).wants(303).first()
			p.send(gateway, buying("/charges", order, ann1...)).wants(303).replay()
			p.send(gateway, buying("/charges", order, ann1...).withKey(order)).wants(201).first()
		}
	})
}

func TestADeclineThatIsSentAsARedirectIsNoPurchase(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{ledger: "marked"}, settledPayment)
		p.fail("a", backToForm)
		declined := buying("/charges", "a", ann1...)
		declined.body = `{"order": "a", "card": "declined"}`
		p.send(0, declined).wants(303).first()
		p.send(0, declined).wants(303).replay()
		p.send(0, buying("/charges", "a", ann1...).withKey("second-card")).wants(201).first()
		p.wantsCharges("a", 1, 1)
	})
}

func TestAPatternDeclaresNoLedger(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		withUnknown := settledPayment
		withUnknown.Unknown = []int{500}
		p := startPaymentsAt(t, shopKind{ledger: "marked"}, "/{action}", settledPayment, withUnknown)
		p.fail("c", failsBefore)
		p.send(1, buying("/charges", "c", ann1...)).wantsProblem(502, "upstream-failed")
		p.send(1, buying("/charges", "c", ann1...)).wants(201).first()
		p.send(0, buying("/charges", "a", ann1...)).wants(201)
		p.fail("b", failsAfter)
		p.send(0, buying("/payouts", "b", ann1...)).wants(500).first()
		p.send(0, buying("/payouts", "b", ann1...)).wants(500).replay()
		p.wantsCharges("b", 1, 0)
		if n := strings.Count(p.log.String(), undeclaredLedger); n != 1 {
			t.Errorf("the log warns %d times: %s", n, p.log)
		}
	})
}

func TestASuccessWithoutTheLedgerIsRecordedAndCounted(t *testing.T) {
	t.Parallel()
	for status, kind := range map[int]shopKind{201: {ledger: "marked"}, 303: {ledger: "marked", redirectsBuyers: true}} {
		virtual.Run(t, http.StatusText(status), func(t *testing.T) {
			p := startPaymentsAt(t, kind, "/payouts", settledPayment)
			p.send(0, buying("/payouts", "a", ann1...)).wants(status).first()
			p.send(0, buying("/payouts", "a", ann1...)).wants(status).replay()
			eventually.True(t, "a warning", func() bool { return samples(t, p.registry)["onced_gateway_unprotected_total no-ledger /payouts"] == 1 })
			if strings.Contains(p.log.String(), undeclaredLedger) {
				t.Errorf("the log is %s", p.log)
			}
		})
	}
}

// clockAt is a cluster whose time stands still.
type clockAt struct {
	Cluster
	now int64
}

func (c *clockAt) Now() int64 { return c.now }

func TestAGatewaySeesThatAnotherHasJustCheckedAKey(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		p := startPayments(t, shopKind{ledger: "marked"}, settledPayment)
		p.shop.with(func() { p.shop.providerDown = true })
		p.fail("a", diesAfter)
		p.gateways[0].settleTime = 0
		p.send(0, buying("/charges", "a", append(ann1, "Prefer", "wait=0")...)).wantsProblem(504, "outcome-unknown")
		var notedAt int64
		eventually.True(t, "a note", func() bool {
			blocked, _ := p.nodes[0].Blocked(t.Context(), fsm.Key{}, 1)
			if len(blocked) == 1 {
				notedAt = blocked[0].Record.GetNote().GetTime()
			}
			return notedAt != 0
		})
		clock := &clockAt{Cluster: p.nodes[0]}
		other := &Gateway{cluster: clock, routes: p.gateways[0].routes}
		var skipped []bool
		for _, clock.now = range []int64{notedAt + 1000, notedAt + 3_600_000} {
			other.visitBlocked(t.Context(), func(a holder.UnknownAttempt) bool { skipped = append(skipped, a.JustChecked); return true })
		}
		if !slices.Equal(skipped, []bool{true, false}) {
			t.Errorf("after a second and an hour, the key counts as just checked: %v", skipped)
		}
	})
}
