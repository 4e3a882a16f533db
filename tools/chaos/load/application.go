package load

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/tools/chaos/history"
)

// createEvery is the time between two creates of RunApplication.
const createEvery = 20 * time.Millisecond

// RunApplication shows what an application sees of the faults. The scripts of Run cannot, since they
// keep sending to broken nodes. It creates resources through one client of the Go library, with the
// default settings, until stop is closed. Like an application's users, no call waits for the one
// before, so a failover of 400 ms delays about 20 calls.
//
// The library connects without Config.Dial and Config.File, so the nodes must be on loopback without TLS.
func (l *Load) RunApplication(ctx context.Context, stop <-chan struct{}) error {
	var urls []string
	for _, node := range l.cfg.Nodes {
		urls = append(urls, node.API)
	}
	library, err := client.New(client.Config{Nodes: urls})
	if err != nil {
		return fmt.Errorf("start the Go library: %w", err)
	}
	defer library.CloseIdleConnections()
	var inFlight sync.WaitGroup
	defer inFlight.Wait()
	for tick := time.Tick(createEvery); ; {
		inFlight.Go(func() { l.newResourceScript(ctx, l.cfg.Scripts+1).playApplication(library) })
		select {
		case <-tick:
		case <-stop:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// playApplication creates one resource through the library. Then a client of the test retries the create,
// and reads the resource, so that the checker notices a result that the cluster has not stored.
//
// The history does not have the library's single tries. One that it has abandoned at a paused node may
// create a second resource after the key has expired, and no recorded call would explain that. So the
// retry must end within the TTL, and the read-back leaves the key alone.
func (s *script) playApplication(library *client.Client) {
	c := s.createThrough(library)
	if !c.OK() {
		return
	}
	if time.Duration(s.cfg.Clock()-c.Begin)+s.cfg.Timeout+nearExpiry < s.ttl {
		s.callAt(s.cfg.Nodes[s.anyNode()], s.create(s.data, "a", ""))
	}
	s.callWithRetries(s.resource(c.Response.Resource))
	s.rememberResource(c.Response.Resource, s.key)
}

// createThrough records a create with all its tries as one call. That call made the resource, even if its
// last try got a replay, so the response is never marked as replayed.
func (s *script) createThrough(library *client.Client) *history.Call {
	c := s.newCall(history.Create, Node{ID: "any node"})
	c.ID, c.Library, c.Fingerprint, c.Begin = s.callsMade.Add(1), true, "a", s.cfg.Clock()
	result, err := library.CreateResource(s.ctx, json.RawMessage(s.data), client.CreateOptions{Key: s.key})
	c.End = s.cfg.Clock()
	refusal, _ := errors.AsType[*client.Error](err)
	switch {
	case err == nil:
		c.Response = &history.Response{
			Status: http.StatusCreated, Resource: result.ID, OtherData: string(result.Data) != s.data,
			Digest: resourceDigest(http.Header{"Content-Type": {"application/json"}}, result.Body), Owner: ownerIn(result.Body),
		}
		for _, node := range s.cfg.Nodes {
			if node.API == result.Node {
				c.Node = node.ID
			}
		}
	case refusal != nil && (refusal.Status == http.StatusConflict || refusal.Status == http.StatusUnprocessableEntity):
		c.Response = &history.Response{Status: refusal.Status, Problem: string(refusal.Code()), Resource: refusal.ResourceID}
	default: // whatever the last try got, an earlier one may have created the resource
		c.GaveUp, c.End, c.Failure = c.End, history.Never, err.Error()
	}
	if c.Response != nil {
		s.responses.Add(1)
	}
	s.cfg.History.Call(c)
	return c
}
