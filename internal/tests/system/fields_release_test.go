package system

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/released"
)

// TestWhatIsComparedSurvivesAnUpgrade has gateways of 0.3.0 and of this release with the same
// settings, first beside a node of 0.3.0 and then after its upgrade. Each request is repeated at
// both.
func TestWhatIsComparedSurvivesAnUpgrade(t *testing.T) {
	released.Need(t)
	const routes = `routes: [{path: /orders, key: required, ignore: [at, a.b, items.*.at, tags.0], same: [order.id, amount], same-then: refuse}]`
	g := &gated{up: startUpstream(t)}
	g.processes = newProcesses(t, 1, "--unique", "a.b")
	g.binary = release030
	g.start(0)
	g.awaitReady()
	gateways := newProcesses(t, 2)
	const current = 1
	for i, program := range []func() (string, error){release030, binary} {
		g.addrs, gateways.binary = append(g.addrs, freeAddr(t)), program
		g.startGateway(gateways, i, g.addrs[i], "--config", writeFile(t, routes))
	}
	gateways.awaitReady()
	g.eventually("purchases to be compared", func() bool { return g.level(0) >= int(fsm.PurchaseLevel) })

	// send sends an order. Both releases ignore try, and only this one ignores inArrays.
	send := func(i int, key, order string, try, inArrays int) *reply {
		body := fmt.Sprintf(`{"order":{"id":%q},"amount":1.50,"at":%d,"a.b":%[2]d,"items":[{"sku":"a","at":%d}],"tags":[%[3]d]}`, order, try, inArrays)
		return g.ask(i, spelt{path: "/orders", authorization: "Bearer T", media: "application/json", body: body}, key)
	}
	var orders []string
	buy := func(when string) {
		for i := range g.addrs {
			order := fmt.Sprint(when, i)
			send(i, order, order, 1, 1).wantsFirst(http.StatusCreated, "run 1 of "+order)
			orders = append(orders, order)
		}
		for _, order := range orders {
			for i := range g.addrs {
				send(i, order, order, 2, 1).wantsReplay(http.StatusCreated, "run 1 of "+order)
				for j := range g.addrs { // the refusal of a duplicate is retried too
					send((i+j)%2, fmt.Sprint(order, "-tab-", when, i), order, 1, 1).wantsProblem(http.StatusConflict, "same-request")
				}
			}
		}
	}
	buy("before")
	g.mustCreate(0, "c1", `{"a.b":1}`)

	g.terminate(0)
	g.binary = binary
	g.start(0)
	g.awaitReady()
	// The gateway ignores fields in arrays once it knows that the cluster can keep both fingerprints.
	probes := 0
	g.eventually("fields in arrays to be ignored", func() bool {
		probes++
		order := fmt.Sprint("probe", probes)
		return send(current, order, order, 1, 1).status == http.StatusCreated && send(current, order, order, 2, 2).status == http.StatusCreated
	})
	buy("after")
	if a, err := g.create(0, "c2", `{"a.b":1,"a":{"b":2}}`); err != nil || a.status != http.StatusConflict {
		t.Errorf("a second resource with a unique value: %+v, %v", a, err)
	}
}
