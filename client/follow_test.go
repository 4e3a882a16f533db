package client_test

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// feed collects what a follower yields.
type feed struct {
	stop context.CancelFunc
	mu   sync.Mutex
	ids  []string
	err  error
}

func follow(t *testing.T, c *client.Client, after string) *feed {
	ctx, stop := context.WithCancel(t.Context())
	f := &feed{stop: stop}
	go func() {
		for resource, err := range c.FollowResources(ctx, after) {
			f.mu.Lock()
			if f.err = err; err == nil {
				f.ids = append(f.ids, resource.ID)
			}
			f.mu.Unlock()
		}
	}()
	return f
}

func (f *feed) seen() ([]string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.ids), f.err
}

// hasAfter checks that the follower has yielded exactly these ids after a pause in virtual time, and goes on.
func (f *feed) hasAfter(t *testing.T, pause time.Duration, want ...string) {
	t.Helper()
	time.Sleep(pause)
	if ids, err := f.seen(); err != nil || !slices.Equal(ids, want) {
		t.Fatalf("the follower has %q, %v, want %q", ids, err, want)
	}
}

func TestFollowersSeeEachResourceOnceThoughANodeDies(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3, api.Config{})
		c := &caller{t, patient(t), dial(t, []string{nodes[0].url, nodes[1].url, nodes[2].url})}
		cursor := c.created("before the cursor", client.CreateOptions{}).ID
		c.ok("delete", c.c.DeleteResource(c.ctx, cursor))
		var want []string
		create := func(n int) {
			for i := range n {
				want = append(want, c.created(i, client.CreateOptions{}).ID)
			}
		}
		create(105) // more than a page
		var feeds []*feed
		for range nodes { // one begins at each node
			feeds = append(feeds, follow(t, c.c, cursor))
			synctest.Wait()
		}
		time.Sleep(12 * time.Second) // more than a wait
		create(1)
		for _, f := range feeds {
			f.hasAfter(t, 50*time.Millisecond, want...)
		}
		nodes[0].kill()
		create(5)
		for _, f := range feeds {
			f.hasAfter(t, 3*time.Second, want...)
			f.stop()
			synctest.Wait()
			if _, err := f.seen(); err != context.Canceled {
				t.Errorf("the follower ends with %v", err)
			}
		}

		var listed []string
		for resource, err := range c.c.ResourcesAfter(c.ctx, want[0]) {
			c.ok("list", err)
			listed = append(listed, resource.ID)
		}
		if !slices.Equal(listed, want[1:]) {
			t.Errorf("%d resources are listed after the first of %d", len(listed), len(want))
		}
		for _, err := range c.c.FollowResources(c.ctx, "no id") {
			c.refused("a wrong cursor", err, client.ErrBadRequest)
		}
	})
}

func TestWaitingFollowersDoNotDelayOtherCalls(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := &caller{t, patient(t), dialOwn(t)}
		var feeds []*feed
		for range 600 { // more than a client has slots
			feeds = append(feeds, follow(t, c.c, ""))
		}
		time.Sleep(time.Second)
		began := time.Now()
		c.granted("k", client.ClaimOptions{})
		id := c.created(1, client.CreateOptions{}).ID
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("two calls took %v", took)
		}
		eventually.True(t, "all followers to see the resource", func() bool {
			return !slices.ContainsFunc(feeds, func(f *feed) bool { ids, _ := f.seen(); return !slices.Equal(ids, []string{id}) })
		})
	})
}

const applied, oneResource = "Preference-Applied: wait=10", `{"resources":[{"id":"a","data":1}]}`

// idleNode waits for a resource that never comes.
var idleNode = responding(200, `{"resources":[]}`, applied).after(10*time.Second).except("/livez", workingNode)

// nodeWithA has the resource "a".
func nodeWithA(r *http.Request) (*http.Response, error) {
	if r.URL.Query().Get("after") == "a" {
		return idleNode(r)
	}
	return responding(200, oneResource, applied)(r)
}

// counted counts the requests for a path.
func (b behavior) counted(path string, n *atomic.Int64) behavior {
	return b.except(path, func(r *http.Request) (*http.Response, error) {
		n.Add(1)
		return b(r)
	})
}

func TestAFollowerLeavesABadNode(t *testing.T) {
	for name, tt := range map[string]struct {
		node   behavior
		within time.Duration
	}{
		"it is killed":           {killedNode, time.Millisecond},
		"it hangs":               {hungNode, 3 * time.Second},
		"only its reads hang":    {hungNode.except("/livez", workingNode), 16 * time.Second},
		"it is partitioned":      {partitionedNode, 2 * time.Second},
		"it is overloaded":       {responding(503, overloaded, "Retry-After: 30"), time.Millisecond},
		"its proxy has no route": {responding(404, "Not Found"), time.Millisecond},
		"it sends no page":       {responding(200, "<html>"), time.Millisecond},
		"it ignores Prefer":      {responding(200, `{"resources":[{"id":"b","data":1}]}`), time.Millisecond},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			follow(t, newTrio(t, tt.node, nodeWithA, nodeWithA).Client, "").hasAfter(t, tt.within, "a")
		})
	}
}

func TestAFollowerStaysAtANodeThatWaits(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var polls, probes atomic.Int64
		c := newTrio(t, idleNode.counted("/resources", &polls).counted("/livez", &probes), nodeWithA, nodeWithA)
		f := follow(t, c.Client, "")
		f.hasAfter(t, 55*time.Second)
		if polls.Load() != 6 || probes.Load() > 30 {
			t.Errorf("the node got %d requests and %d probes", polls.Load(), probes.Load())
		}
		c.become(hungNode, nodeWithA, nodeWithA)
		f.hasAfter(t, 3*time.Second, "a")
	})
}

func TestAFollowerOutlastsAnOutageWithoutSpinning(t *testing.T) {
	noWait, full := responding(200, `{"resources":[]}`, "Preference-Applied: wait=0"), responding(503, overloaded, "Retry-After: 30")
	for name, tt := range map[string]struct {
		nodes    [3]behavior
		requests int64 // at most, at the first node in 10 minutes
	}{
		"all are killed":         {[3]behavior{killedNode, killedNode, killedNode}, 900},
		"all hang":               {[3]behavior{hungNode, hungNode, hungNode}, 20},
		"no quorum":              {[3]behavior{responding(503, unavailable, "Retry-After: 1"), killedNode, killedNode}, 900},
		"a proxy's 404":          {[3]behavior{responding(404, "Not Found"), killedNode, killedNode}, 900},
		"all are overloaded":     {[3]behavior{full, full, full}, 21},
		"the node does not wait": {[3]behavior{noWait, noWait, noWait}, 601},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			var requests atomic.Int64
			c := newTrio(t, tt.nodes[0].counted("/resources", &requests), tt.nodes[1], tt.nodes[2])
			f := follow(t, c.Client, "")
			if f.hasAfter(t, 10*time.Minute); requests.Load() > tt.requests {
				t.Errorf("the node got %d requests", requests.Load())
			}
			c.become(nodeWithA, nodeWithA, nodeWithA)
			f.hasAfter(t, 31*time.Second, "a")
		})
	}
}

func TestAFollowerEndsAtALastingError(t *testing.T) {
	refusing := func(status int, code client.Code) behavior {
		return responding(status, `{"type":"urn:onced:`+string(code)+`","detail":"the reason"}`)
	}
	untrusted, foreign := failingWith(&tls.CertificateVerificationError{Err: errors.New("unknown CA")}), responding(403, "Forbidden")
	for want, nodes := range map[string][]behavior{
		"unauthenticated: the reason": {killedNode, refusing(401, client.ErrUnauthenticated), nodeWithA},
		"forbidden: the reason":       {killedNode, refusing(403, client.ErrForbidden), nodeWithA},
		"older release":               {foreign, responding(200, oneResource), killedNode},
		"not an onced error":          {foreign, foreign, foreign},
		"unknown CA":                  {untrusted, untrusted, untrusted},
	} {
		virtual.Run(t, want, func(t *testing.T) {
			f := follow(t, newTrio(t, nodes...).Client, "")
			synctest.Wait()
			if ids, err := f.seen(); ids != nil || !errors.As(err, new(*client.Error)) || !strings.Contains(err.Error(), want) {
				t.Errorf("the follower has %q, %v", ids, err)
			}
		})
	}
	virtual.Run(t, "too long", func(t *testing.T) {
		c := dial(t, []string{serveBad(t, say(200, oneResource, applied)).URL}, func(cfg *client.Config) { cfg.MaxResponseBytes = 10 })
		for _, err := range c.FollowResources(patient(t), "") {
			if err == nil || !strings.Contains(err.Error(), "too long") {
				t.Fatalf("the follower gets %v", err)
			}
		}
	})
}
