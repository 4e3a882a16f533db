package api

import (
	"fmt"
	"strings"
	"testing"
)

// The node is behind: it applies a create only while the read waits at its barrier.
func TestAReadSeesWhatItsNodeHadYetToApply(t *testing.T) {
	for _, path := range []string{"/resources", "/v1/keys", "/v1/keys/order-7"} {
		s := newService(t)
		s.node.afterBarrier = func() {
			s.node.afterBarrier = nil
			s.send("POST", "/create", `{"idempotencyKey":"order-7","data":"order-7"}`).wants(201)
		}
		if got := fmt.Sprint(s.send("GET", path, "").wants(200).json()); !strings.Contains(got, "order-7") {
			t.Errorf("GET %s misses the create: %s", path, got)
		}
	}
}

func TestAResourceIsNotReadAfterADeleteThatItsNodeHadYetToApply(t *testing.T) {
	s := newService(t)
	path := fmt.Sprint("/resources/", s.send("POST", "/create", `{"idempotencyKey":"k","data":1}`).wants(201).json()["id"])
	s.send("GET", path, "").wants(200)
	s.node.afterBarrier = func() {
		s.node.afterBarrier = nil
		s.send("DELETE", path, "").wants(204)
	}
	s.send("GET", path, "").wants(404)
}
