package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/shed"
	"github.com/onced/onced/internal/tests/eventually"
)

func TestARefusedKeyIsToldWhenToReturn(t *testing.T) {
	s := newService(t)
	s.node.err = &shed.Refusal{RetryAfter: 7 * time.Second}
	for _, a := range []*answer{s.post("claim", ""), s.send("POST", "/create", `{"idempotencyKey":"k","data":1}`)} {
		if p := a.wantsHeader("Retry-After", "7").wantsProblem(http.StatusServiceUnavailable, "overloaded"); p["retryable"] != true {
			t.Errorf("not retryable: %v", p)
		}
	}
}

func TestOnlyANewKeyIsRefusedForBeingLate(t *testing.T) {
	s := newService(t)
	s.post("claim", "").fence()
	for key, want := range map[string]bool{"k": false, "new": true} {
		err := s.handler.(*server).refuseIfLate(&exchange{r: new(http.Request), late: true}, &fsm.Command{Namespace: "default", Key: key})
		if _, refused := errors.AsType[*shed.Refusal](err); refused != want {
			t.Errorf("the key %s: %v", key, err)
		}
	}
}

func TestNewKeysInLineDoNotCrowdOutARenewal(t *testing.T) {
	const limit = 4
	gate := shed.NewGate(0) // which lets nobody enter
	s := newService(t, func(cfg *Config) { cfg.MaxInFlight, cfg.NewKeys = limit, gate })
	fence := s.post("claim", "").fence()
	var waiting sync.WaitGroup
	defer waiting.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s.node.inBegin = func() { _, _ = gate.Enter(ctx, 1) }
	for i := range limit {
		waiting.Go(func() { s.send("POST", fmt.Sprintf("/v1/keys/%d/claim", i), "") })
	}
	eventually.True(t, "a full line", func() bool { return gate.Waiting() == limit })
	s.send("POST", "/v1/keys/more/claim", "").wantsHeader("Retry-After", "1").wantsProblem(http.StatusServiceUnavailable, "overloaded")
	s.post("renew", fmt.Sprintf(`{"fence":%d}`, fence)).wants(http.StatusOK)
}
