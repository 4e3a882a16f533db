package api

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/internal/shed"
	"github.com/onced/onced/internal/tests/eventually"
)

func TestARefusedKeyIsToldWhenToReturn(t *testing.T) {
	refusal := &shed.Refusal{RetryAfter: 7 * time.Second}
	late, full := newService(t), newService(t)
	late.node.refusal, full.node.err = refusal, refusal
	const create = `{"idempotencyKey":"k","data":1}`
	for _, a := range []*response{late.post("claim", ""), late.send("POST", "/create", create), full.post("claim", ""), full.send("POST", "/create", create)} {
		if p := a.wantsHeader("Retry-After", "7").wantsProblem(http.StatusServiceUnavailable, "overloaded"); p["retryable"] != true {
			t.Errorf("not retryable: %v", p)
		}
	}
}

func TestNewKeysInLineDoNotCrowdOutARenewal(t *testing.T) {
	const limit = 4
	s := newService(t, func(cfg *Config) { cfg.MaxInFlight = limit })
	gate := s.node.gate // which lets nobody enter
	fence := s.post("claim", "").fence()
	var waiting sync.WaitGroup
	defer waiting.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s.node.inBegin = func() { _, _ = gate.Enter(ctx, 1, 1) }
	for i := range limit {
		waiting.Go(func() { s.send("POST", fmt.Sprintf("/v1/keys/%d/claim", i), "") })
	}
	eventually.True(t, "a full line", func() bool { return gate.Waiting() == limit })
	s.send("POST", "/v1/keys/more/claim", "").wantsHeader("Retry-After", "1").wantsProblem(http.StatusServiceUnavailable, "overloaded")
	s.post("renew", fmt.Sprintf(`{"fence":%d}`, fence)).wants(http.StatusOK)
}
