package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/chaos/load"
	"github.com/onced/onced/tools/internal/wait"
)

// statusClient asks the nodes who leads during a run, and whether their states are equal at its
// end. It writes the leaders and the state hashes into the history, the record of the run that is
// checked later. Its own requests are not recorded there.
type statusClient struct{ http *http.Client }

// statusTimeout leaves a node the time to hash its whole state.
const statusTimeout = 20 * time.Second

func newStatusClient(dial func(context.Context, string, string) (net.Conn, error), file *cert.File) *statusClient {
	return &statusClient{&http.Client{Timeout: statusTimeout, Transport: file.Operator(&http.Transport{DialContext: dial, MaxIdleConnsPerHost: 4, IdleConnTimeout: 5 * time.Second})}}
}

func (c *statusClient) close() { c.http.CloseIdleConnections() }

// probeEvery is how often awaitEqualIndexes asks.
const probeEvery = 50 * time.Millisecond

// clusterStatus is part of GET /v1/cluster.
type clusterStatus struct {
	Leader string `json:"leader"`
	Term   uint64 `json:"term"`
}

// get decodes the JSON at url. A status other than 2xx is an error.
func (c *statusClient) get(ctx context.Context, url string, into any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return fmt.Errorf("build request: %w", err)
	}
	res, err := c.http.Do(req)
	if err != nil {
		return fmt.Errorf("ask node: %w", err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	switch {
	case err != nil:
		return fmt.Errorf("read response: %w", err)
	case res.StatusCode/100 != 2:
		return fmt.Errorf("%s %s: status %d: %.200s", req.Method, req.URL.Path, res.StatusCode, body)
	}
	if err := json.Unmarshal(body, into); err != nil {
		return fmt.Errorf("decode response: %w", err)
	}
	return nil
}

const (
	watchEvery   = 50 * time.Millisecond // how often each node is asked who leads
	watchTimeout = 400 * time.Millisecond
)

// leaderAt asks a node who leads. No response counts as no leader.
func (c *statusClient) leaderAt(ctx context.Context, n load.Node) (s clusterStatus) {
	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	_ = c.get(ctx, n.API+"/v1/cluster/leader", &s) // unlike /v1/cluster, it does not wait for a paused peer
	return s
}

// watchLeaders records each change of leader until ctx ends. It polls each node separately, so that a
// paused leader does not delay the news of its successor.
func watchLeaders(ctx context.Context, nodes []load.Node, ask func(context.Context, load.Node) clusterStatus, record func(*history.Leader), clock func() history.Nano) {
	var mu sync.Mutex // guards latest and recorded
	latest := make([]clusterStatus, len(nodes))
	var recorded clusterStatus
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			for s := ask(ctx, n); ctx.Err() == nil; s = ask(ctx, n) {
				mu.Lock()
				latest[i] = s
				if current := newest(latest); current != recorded {
					recorded = current
					// A node that has lost its disk joins again under a new id: n1 as n1.1. In the
					// history it stays n1.
					node, _, _ := strings.Cut(current.Leader, ".")
					record(&history.Leader{At: clock(), Node: node, Term: current.Term})
				}
				mu.Unlock()
				if wait.For(ctx, watchEvery) != nil {
					return
				}
			}
		})
	}
	wg.Wait()
}

// newest returns the status with the highest term. Within one term, a node that knows the leader
// overrides one that does not.
func newest(all []clusterStatus) (best clusterStatus) {
	for _, s := range all {
		if s.Term > best.Term || s.Term == best.Term && s.Leader != "" {
			best = s
		}
	}
	return best
}

// nodeState is GET /v1/cluster/state.
type nodeState struct {
	Index uint64 `json:"applied_index"`
	Hash  string `json:"state_hash"`
}

const equalIndexesTimeout = 60 * time.Second

// awaitEqualIndexes waits until all nodes have applied the same number of log entries. It records
// every state hash that it sees: two nodes with equal indexes must have equal hashes.
func (c *statusClient) awaitEqualIndexes(ctx context.Context, nodes []load.Node, to *history.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, equalIndexesTimeout)
	defer cancel()
	for {
		states := make([]*history.State, len(nodes))
		var wg sync.WaitGroup
		for i, n := range nodes {
			wg.Go(func() {
				var s nodeState
				if c.get(ctx, n.API+"/v1/cluster/state", &s) == nil {
					states[i] = &history.State{Node: n.ID, Index: s.Index, Hash: s.Hash}
				}
			})
		}
		wg.Wait()
		allEqual := true
		for _, s := range states {
			if s != nil {
				to.State(s)
			}
			allEqual = allEqual && s != nil && states[0] != nil && s.Index == states[0].Index
		}
		if allEqual {
			return nil
		}
		if wait.For(ctx, probeEvery) != nil {
			return errors.New("the nodes did not come to hold as much as each other")
		}
	}
}
