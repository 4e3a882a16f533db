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

	"github.com/onced/onced/cert"
	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/chaos/load"
)

// statusClient asks the nodes who leads during a run, and whether their states are equal at its
// end. It writes the leaders and the state hashes into the history, the record of the run that is
// judged later. Its own requests are not recorded there.
type statusClient struct{ http *http.Client }

// statusTimeout leaves a node the time to hash its whole state.
const statusTimeout = 20 * time.Second

func newStatusClient(dial func(context.Context, string, string) (net.Conn, error), file *cert.File) *statusClient {
	return &statusClient{&http.Client{Timeout: statusTimeout, Transport: file.Operator(&http.Transport{DialContext: dial, MaxIdleConnsPerHost: 4, IdleConnTimeout: 5 * time.Second})}}
}

func (c *statusClient) close() { c.http.CloseIdleConnections() }

// probeEvery is how often awaitEqualIndexes asks.
const probeEvery = 50 * time.Millisecond

// sleep waits for d or until ctx ends.
func sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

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
		return fmt.Errorf("read answer: %w", err)
	case res.StatusCode/100 != 2:
		return fmt.Errorf("%s %s: status %d: %.200s", req.Method, req.URL.Path, res.StatusCode, body)
	}
	if err := json.Unmarshal(body, into); err != nil {
		return fmt.Errorf("decode answer: %w", err)
	}
	return nil
}

// watchEvery is how often watch asks who leads.
const watchEvery = 100 * time.Millisecond

// watch records each change of leader until ctx ends. It believes the node with the
// highest term.
func (c *statusClient) watch(ctx context.Context, nodes []load.Node, to *history.Writer, clock func() history.Nano) {
	last := history.Leader{Node: "nobody was asked"} // no node has this id, so the first result is recorded
	for ctx.Err() == nil {
		answers := make([]clusterStatus, len(nodes))
		var wg sync.WaitGroup
		for i, n := range nodes {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, 4*watchEvery)
				defer cancel()
				// The first does not wait for a paused peer, but early releases lack it.
				if c.get(ctx, n.API+"/v1/cluster/leader", &answers[i]) != nil {
					_ = c.get(ctx, n.API+"/v1/cluster", &answers[i]) // no answer counts as no leader
				}
			})
		}
		wg.Wait()
		current := history.Leader{At: clock()}
		for _, a := range answers {
			// Within one term, a node that knows the leader overrides one that does not.
			if a.Term > current.Term || a.Term == current.Term && a.Leader != "" {
				current.Term = a.Term
				// A node that has lost its disk joins again under a new id: n1 as n1.1. In the
				// history it stays n1.
				current.Node, _, _ = strings.Cut(a.Leader, ".")
			}
		}
		if (current.Node != last.Node || current.Term != last.Term) && ctx.Err() == nil {
			last = current
			to.Leader(&current)
		}
		if sleep(ctx, watchEvery) != nil {
			return
		}
	}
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
		if sleep(ctx, probeEvery) != nil {
			return errors.New("the nodes did not come to hold as much as each other")
		}
	}
}
