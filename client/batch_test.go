package client_test

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/internal/tests/virtual"
)

// noNodeTimeout makes a call wait for its node, however long that takes.
func noNodeTimeout(cfg *client.Config) { cfg.NodeTimeout = time.Hour }

func TestBothPathsGiveTheSameResultsAndErrors(t *testing.T) {
	t.Parallel()
	r := startRelay(t, process.StartCluster(t, 1, "--unique", "email", "--max-body", "1KiB").URLs()[0])
	short := func(cfg *client.Config) { cfg.MaxResponseBytes = 500 }
	plain, batched := overHTTP.dial(t, []string{r.url}, short, noNodeTimeout), inBatches.dial(t, []string{r.url}, short, noNodeTimeout)
	ann := map[string]string{"email": "ann@example.com"}
	if batched.created(ann, client.CreateOptions{Key: "ann"}).Replayed {
		t.Error("a new key is replayed")
	}
	_, err := batched.c.CreateResource(batched.ctx, ann, client.CreateOptions{Key: "twin"}) // so that both paths get its replay
	batched.refused("a twin", err, client.ErrDuplicateResource)
	batched.granted("claimed", client.ClaimOptions{Lease: time.Hour})
	for _, tc := range []struct {
		key  string
		data any
		want error
	}{
		{"ann", ann, nil},
		{"ann", 2, client.ErrKeyReused},
		{"claimed", 2, client.ErrKeyReused},
		{"twin", ann, client.ErrDuplicateResource},
		{"no-data", nil, client.ErrBadRequest},
		{"long-response", strings.Repeat("x", 600), client.ErrUnavailable},
		{"long-request", strings.Repeat("x", 2000), client.ErrTooLarge},
		{"ann", ann, nil},
	} {
		r.posts.Store(0)
		want, wantErr := plain.c.CreateResource(plain.ctx, tc.data, client.CreateOptions{Key: tc.key})
		got, err := batched.c.CreateResource(batched.ctx, tc.data, client.CreateOptions{Key: tc.key})
		if !errors.Is(err, tc.want) || !reflect.DeepEqual(got, want) || !reflect.DeepEqual(err, wantErr) {
			t.Errorf("%s: a batch gives %+v, %#v, and a single create %+v, %#v", tc.key, got, err, want, wantErr)
		}
		if n := r.posts.Load(); n != 1 {
			t.Errorf("%s: %d creates were sent alone, want 1", tc.key, n)
		}
	}
}

func TestWhoGetsNoBatches(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		r := startRelay(t, nodeOf(t))
		oneAtATime, withHTTPClient := &caller{t, patient(t), dial(t, []string{r.url})}, overHTTP.dial(t, []string{r.url})
		for range 5 {
			oneAtATime.created(1, client.CreateOptions{})
			withHTTPClient.burst()
		}
		if n := r.batches.Load(); n != 0 {
			t.Errorf("%d batches were sent", n)
		}
		c := inBatches.dial(t, []string{r.url})
		r.posts.Store(0)
		for _, size := range []int{33 << 10, 31 << 10} {
			if result := c.created(strings.Repeat("x", size), client.CreateOptions{}); len(result.Data) != size+2 || r.posts.Load() != 1 {
				t.Errorf("%d bytes: got %d, after %d single creates", size, len(result.Data), r.posts.Load())
			}
		}
	})
}

// behind returns the URL of a proxy of the test's node, in virtual time. onBatch serves its batches.
func behind(t *testing.T, onBatch func(w http.ResponseWriter, r *http.Request, node http.Handler)) string {
	l, err := virtual.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	node := proxyToNode(t)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/create/batch" {
			onBatch(w, r, node)
		} else {
			node.ServeHTTP(w, r)
		}
	})}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	return "http://" + l.Addr().String()
}

func numbered(n int) (creates []client.Create) {
	for i := range n {
		creates = append(creates, client.Create{Data: i})
	}
	return creates
}

func (c *caller) createdAll(creates []client.Create) []client.CreateOutcome {
	c.t.Helper()
	outcomes := c.c.CreateResources(c.ctx, creates)
	for i, o := range outcomes {
		if o.Err != nil || string(o.Data) != fmt.Sprint(creates[i].Data) || i > 0 && o.ID <= outcomes[i-1].ID {
			c.t.Fatalf("create %d: %+v, %v", i, o.CreateResult, o.Err)
		}
	}
	if len(outcomes) != len(creates) {
		c.t.Fatalf("%d creates have %d outcomes", len(creates), len(outcomes))
	}
	return outcomes
}

func TestCreatesAreSentSinglyIfAProxyTakesNoBatch(t *testing.T) {
	t.Parallel()
	for _, status := range []int{200, 204, 403, 404, 413} {
		virtual.Test(t, func(t *testing.T) {
			var refused atomic.Int64
			c := inBatches.dial(t, []string{behind(t, func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
				refused.Add(1)
				http.Error(w, "not here", status)
			})})
			c.c.NeverPause()
			c.created(1, client.CreateOptions{})
			before := refused.Load()
			for range 5 {
				c.burst()
			}
			if before == 0 || refused.Load() != before {
				t.Errorf("%d: %d batches were refused, and then %d", status, before, refused.Load())
			}
			c.createdAll(numbered(5))
			time.Sleep(31 * time.Second)
			inBatches.prepare(&caller{t, patient(t), c.c})
		})
	}
}

func TestOverlappingCreatesShareRequests(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		r := startRelay(t, nodeOf(t))
		c := inBatches.dial(t, []string{r.url})
		r.deliver.Store(new(func() bool { time.Sleep(time.Millisecond); return true }))
		r.posts.Store(0)
		r.batches.Store(0)
		var all sync.WaitGroup
		for i := range 3000 { // more than a batcher holds
			all.Go(func() {
				if result, err := c.c.CreateResource(c.ctx, i, client.CreateOptions{}); err != nil || result.Replayed || string(result.Data) != fmt.Sprint(i) {
					t.Errorf("create %d: %+v, %v", i, result, err)
				}
			})
		}
		if all.Wait(); r.posts.Load()+r.batches.Load() > 500 {
			t.Errorf("3,000 creates took %d single requests and %d batches", r.posts.Load(), r.batches.Load())
		}
	})
}

func TestACreateNeitherFailsNorWaitsForItsNeighbours(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var hanging, hung, aborted atomic.Int64
		c := inBatches.dial(t, []string{behind(t, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if hanging.Add(-1) < 0 {
				time.Sleep(5 * time.Millisecond)
				node.ServeHTTP(w, r)
				return
			}
			_, _ = io.Copy(io.Discard, r.Body)
			hung.Add(1)
			<-r.Context().Done()
			aborted.Add(1)
		})})
		start := func(ctx context.Context, key string) <-chan error {
			done := make(chan error, 1)
			go func() {
				_, err := c.c.CreateResource(ctx, 1, client.CreateOptions{Key: key})
				done <- err
			}()
			synctest.Wait()
			return done
		}
		hanging.Store(2)
		stuck, giveUp := context.WithCancel(c.ctx)
		defer giveUp()
		start(stuck, "stuck-1")
		start(stuck, "stuck-2")

		// These three queue. The first leaves before its batch, and the second during it.
		startedAt := time.Now()
		early, cancelEarly := context.WithTimeout(c.ctx, time.Millisecond)
		late, cancelLate := context.WithTimeout(c.ctx, 22*time.Millisecond)
		defer cancelEarly()
		defer cancelLate()
		first, second, third := start(early, "early"), start(late, "late"), start(c.ctx, "patient")
		if c.ok("the patient create", <-third); time.Since(startedAt) > 100*time.Millisecond || hung.Load() != 2 {
			t.Errorf("it took %v, behind %d batches that hang", time.Since(startedAt), hung.Load())
		}
		if e := c.refused("early", <-first, client.ErrUnavailable); e.Ambiguous || c.created(1, client.CreateOptions{Key: "early"}).Replayed {
			t.Errorf("a create that has left the queue was sent, or says so: %#v", e)
		}
		if e := c.refused("late", <-second, client.ErrUnavailable); !e.Ambiguous {
			t.Errorf("a create that was sent denies it: %#v", e)
		}
		giveUp()
		eventually.True(t, "the abandoned batches to end", func() bool { return aborted.Load() == 2 })
	})
}

// The node responds to probes, as if only its disk hung. So only the limit of a try ends its batches.
func TestCreatesThatQueueForAHungNodeLeaveItWithItsFirstBatch(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var hangs atomic.Bool
		hung := behind(t, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if !hangs.Load() {
				node.ServeHTTP(w, r)
				return
			}
			_, _ = io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		})
		working := behind(t, func(w http.ResponseWriter, r *http.Request, node http.Handler) { node.ServeHTTP(w, r) })
		c := inBatches.dial(t, []string{hung, working}, func(cfg *client.Config) { cfg.NodeTimeout = 5 * time.Second })
		hangs.Store(true)
		var all sync.WaitGroup
		for i := range 100 { // more than there may be batches in flight
			all.Go(func() {
				if result, err := c.c.CreateResource(c.ctx, i, client.CreateOptions{AvoidNode: working}); err != nil || result.Node != working {
					t.Errorf("create %d: %+v, %v", i, result, err)
				}
			})
			time.Sleep(30 * time.Millisecond)
		}
		all.Wait()
	})
}

func TestCreateResources(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		node := startNodes(t, 3, api.Config{MaxBody: 8 << 20}, "email")[1].url
		r := startRelay(t, node)
		c := &caller{t, patient(t), dial(t, []string{r.url})}
		if c.createdAll(nil); len(c.createdAll(numbered(2500))) != 2500 || r.batches.Load() != 3 || r.posts.Load() != 0 {
			t.Errorf("they took %d batches and %d single creates", r.batches.Load(), r.posts.Load())
		}
		c.created(map[string]int{"email": 0}, client.CreateOptions{}) // it waits until the field is built
		with := func(key string, data any) client.Create {
			return client.Create{Data: data, CreateOptions: client.CreateOptions{Key: key, ExpiresIn: time.Hour}}
		}
		ann := map[string]string{"email": "ann@example.com"}
		creates := []client.Create{with("a", ann), with("b", ann), with("a", ann), with("a", 1), with("c d", 1), with("e", nil), with("f", strings.Repeat("x", 5<<20)), with("g", 1)}
		want := []error{nil, client.ErrDuplicateResource, nil, client.ErrKeyReused, client.ErrKeyInvalid, client.ErrBadRequest, nil, nil}
		for i, o := range c.c.CreateResources(c.ctx, creates) {
			e, failed := errors.AsType[*client.Error](o.Err)
			if !errors.Is(o.Err, want[i]) || failed && (e.Key != creates[i].Key || o.CreateResult != nil) || !failed && (o.Replayed != (i == 2) || o.ExpiresAt.IsZero() || o.Node != r.url) {
				t.Errorf("create %d: %.200v, %v", i, o.CreateResult, o.Err)
			}
		}
	})
}

func TestCreateResourcesRepeatsOnlyTheLinesThatNeedIt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var sizes []int
		var mu sync.Mutex
		c := &caller{t, patient(t), dial(t, []string{behind(t, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			recorded := httptest.NewRecorder()
			node.ServeHTTP(recorded, r)
			lines := slices.Collect(strings.Lines(recorded.Body.String()))
			mu.Lock()
			defer mu.Unlock()
			w.Header().Set("Content-Type", "application/jsonl")
			switch sizes = append(sizes, len(lines)); len(sizes) {
			case 1: // the response breaks off
				lines = append(lines[:2], lines[2][:20])
			case 2:
				lines[2] = `{"index":2,"status":503,"retry_after":3,"body":` + strconv.Quote(string(protocol.Overloaded.JSON())) + "}\n"
			}
			_, _ = io.WriteString(w, strings.Join(lines, ""))
		})})}
		startedAt := time.Now()
		c.createdAll(numbered(5))
		if mu.Lock(); !slices.Equal(sizes, []int{5, 3, 1}) || time.Since(startedAt) < 3*time.Second {
			t.Errorf("the batches had %v lines, and took %v", sizes, time.Since(startedAt))
		}
		mu.Unlock()
	})
}

func TestCreatesThatAreSentSinglyAfterALostBatch(t *testing.T) {
	t.Parallel()
	for _, outage := range []bool{false, true} {
		virtual.Test(t, func(t *testing.T) {
			nodes := startNodes(t, 1, api.Config{})
			ownNodes.Store(t, nodes[0].url)
			var batches atomic.Int64
			c := &caller{t, context.Background(), dial(t, []string{behind(t, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
				if batches.Add(1) == 1 {
					node.ServeHTTP(httptest.NewRecorder(), r)
					panic(http.ErrAbortHandler)
				}
				if outage {
					nodes[0].kill()
				}
				http.NotFound(w, r)
			})})}
			for i, o := range c.c.CreateResources(c.ctx, numbered(3)) {
				if outage && !c.refused("create", o.Err, client.ErrUnavailable).Ambiguous || !outage && (o.Err != nil || !o.Replayed) {
					t.Errorf("create %d, which is stored: %+v, %#v", i, o.CreateResult, o.Err)
				}
			}
		})
	}
}

func TestCreateResourcesStopsInAnOutage(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3, api.Config{})
		c := &caller{t, context.Background(), dial(t, []string{nodes[0].url}, func(cfg *client.Config) { cfg.Timeout = 20 * time.Second })}
		creates := numbered(1500)
		creates[7].Key = c.created(7, client.CreateOptions{}).Key
		time.Sleep(time.Second)
		nodes[1].kill()
		nodes[2].kill()
		startedAt := time.Now()
		for i, o := range c.c.CreateResources(c.ctx, creates) {
			if i == 7 {
				c.ok("a replay", o.Err)
			} else if e := c.refused("a new key", o.Err, client.ErrUnavailable); e.Ambiguous != (i < 1000) || e.Key == "" {
				t.Fatalf("create %d: %#v", i, e)
			}
		}
		if took := time.Since(startedAt); took > 20*time.Second {
			t.Errorf("that took %v", took)
		}
	})
}

func TestAnIteratorsPagesGrowWhileTheyComeQuickly(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		(&caller{t, patient(t), dialOwn(t)}).createdAll(numbered(3000))
		limits := func(change func(*client.Config), delay func(limit int) time.Duration) (asked []int) {
			c := dialOwn(t, change, func(cfg *client.Config) {
				cfg.HTTPClient = &http.Client{Transport: slowLists{virtual.Transport(t), func(limit int) time.Duration { asked = append(asked, limit); return delay(limit) }}}
			})
			count := 0
			for _, err := range c.Resources(context.Background()) {
				if count++; err != nil {
					t.Fatal(err)
				}
			}
			if count != 3000 {
				t.Errorf("it has yielded %d resources", count)
			}
			return asked
		}
		usual := func(cfg *client.Config) { cfg.NodeTimeout = 5 * time.Second }
		if got := limits(usual, func(int) time.Duration { return 0 }); !slices.Equal(got, []int{0, 200, 400, 800, 1000, 1000}) {
			t.Errorf("on a fast line, the limits are %v", got)
		}
		if got := limits(usual, func(limit int) time.Duration { return time.Duration(max(limit, 100)) * 10 * time.Millisecond }); slices.Max(got) != 0 {
			t.Errorf("on a slow line, the limits are %v", got)
		}
		limits(usual, func(limit int) time.Duration { return time.Duration(limit/400) * time.Hour }) // large pages never come
		limits(func(cfg *client.Config) { cfg.MaxResponseBytes = 8000 }, func(int) time.Duration { return 0 })
	})
}

type slowLists struct {
	next  http.RoundTripper
	delay func(limit int) time.Duration
}

func (s slowLists) RoundTrip(r *http.Request) (*http.Response, error) {
	limit, _ := strconv.Atoi(r.URL.Query().Get("limit"))
	select {
	case <-time.After(s.delay(limit)):
		return s.next.RoundTrip(r)
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
}

func TestCreatesOnAConnectionThatFails(t *testing.T) {
	onBothPaths(t, inVirtualTime(func(t *testing.T, p createPath) {
		r := startRelay(t, nodeOf(t))
		c := p.dial(t, []string{r.url})
		r.deliver.Store(new(func() bool { r.deliver.Store(nil); return false }))
		if result := c.created(1, client.CreateOptions{}); !result.Replayed {
			t.Errorf("after a lost response, the result is %+v", result)
		}

		// Now the connection stays silent, as if a firewall had dropped it. The next call must not use it.
		p.prepare(c)
		ctx, cancel := context.WithCancelCause(c.ctx)
		defer cancel(nil)
		gaveUp := errors.New("gave up")
		r.deliver.Store(new(func() bool {
			r.deliver.Store(nil)
			cancel(gaveUp)
			<-t.Context().Done()
			return false
		}))
		_, err := c.c.CreateResource(ctx, 2, client.CreateOptions{})
		e := c.refused("no response", err, client.ErrUnavailable)
		if !e.Ambiguous || e.Status != 0 || !errors.Is(e, context.Canceled) || !errors.Is(e, gaveUp) {
			t.Errorf("the error is %#v", e)
		}
		if !c.created(2, client.CreateOptions{Key: e.Key}).Replayed {
			t.Error("the error's key does not lead to the resource")
		}
	}))
}

// The responses are held back until the node has been probed twice, and idle connections are closed.
func TestSlowCreatesAreSentOnce(t *testing.T) {
	onBothPaths(t, inVirtualTime(func(t *testing.T, p createPath) {
		r := startRelay(t, nodeOf(t))
		c := p.dial(t, []string{r.url, r.url}, noNodeTimeout)
		held, release := context.WithCancel(t.Context())
		defer release()
		r.deliver.Store(new(func() bool { <-held.Done(); return true }))
		r.creates.Store(0)
		r.probes.Store(0)
		var all sync.WaitGroup
		t.Cleanup(all.Wait)
		for i := range 20 {
			all.Go(func() {
				result, err := c.c.CreateResource(c.ctx, i, client.CreateOptions{AvoidNode: r.url})
				if err != nil || result.Replayed || string(result.Data) != fmt.Sprint(i) {
					t.Errorf("create %d: %+v, %v", i, result, err)
				}
			})
		}
		eventually.True(t, "two probes", func() bool { return r.creates.Load() >= 20 && r.probes.Load() >= 2 })
		c.c.CloseIdleConnections()
		release()
		if all.Wait(); r.creates.Load() != 20 {
			t.Errorf("20 calls sent %d creates", r.creates.Load())
		}
	}))
}

func TestCreatesWithTLSAndATokenThatChanges(t *testing.T) {
	onBothPaths(t, func(t *testing.T, p createPath) {
		binary, err := process.Onced()
		if err != nil {
			t.Fatal(err)
		}
		node, dir := process.NewCluster(t, 1)[0], t.TempDir()
		clusterFile, tokenFile := filepath.Join(dir, "onced.pem"), filepath.Join(dir, "token")
		onced := func(args ...string) (out []byte) {
			t.Helper()
			eventually.True(t, fmt.Sprint("onced ", args), func() bool { // the node may still be starting
				out, err = exec.Command(binary, args...).Output()
				return err == nil
			})
			return out
		}
		token := func(args ...string) []byte {
			return onced(append([]string{"token"}, append(args, "shop", "--tls", clusterFile, "--addr", node.HTTP)...)...)
		}
		onced("cert", "init", clusterFile)
		if err := errors.Join(node.Serve(binary, "--tls", clusterFile), process.AwaitListening(node.HTTP), os.WriteFile(tokenFile, token("create", "--namespace=shop"), 0o600)); err != nil {
			t.Fatal(err)
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(onced("cert", "ca", clusterFile))
		c := p.dial(t, []string{"https://" + node.HTTP}, func(cfg *client.Config) { cfg.RootCAs, cfg.TokenFile = roots, tokenFile })
		first := c.created(1, client.CreateOptions{})
		_, err = c.c.GetResource(c.ctx, first.ID)
		c.ok("get it in the token's namespace", err)

		c.ok("rotate", os.WriteFile(tokenFile, token("rotate", "--overlap", "0s"), 0o600))
		if again := c.created(1, client.CreateOptions{Key: first.Key}); !again.Replayed || again.ID != first.ID {
			t.Errorf("with the next token, the retry gets %+v", again)
		}

		p.prepare(c)
		token("revoke")
		_, err = c.c.CreateResource(c.ctx, 1, client.CreateOptions{Key: first.Key})
		if e := c.refused("a revoked token", err, client.ErrUnauthenticated); e.Status != 401 || e.Ambiguous {
			t.Errorf("the error is %#v", e)
		}
	})
}

func TestCreatesGoOnWhileANodeDrains(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for a node to drain")
	}
	onBothPaths(t, func(t *testing.T, p createPath) {
		nodes := process.StartCluster(t, 3)
		c := p.dial(t, nodes.URLs(), noNodeTimeout)
		var stop atomic.Bool
		var created atomic.Int64
		var all sync.WaitGroup
		defer all.Wait()
		defer stop.Store(true)
		for range 8 {
			all.Go(func() {
				for !stop.Load() {
					if _, err := c.c.CreateResource(c.ctx, 1, client.CreateOptions{}); err != nil {
						t.Errorf("while a node drains: %v", err)
						return
					}
					created.Add(1)
				}
			})
		}
		eventually.True(t, "some load", func() bool { return created.Load() > 20 })
		c.ok("stop", nodes[0].Cmd.Process.Signal(syscall.SIGTERM))
		status, err := nodes[0].Wait()
		stop.Store(true)
		if all.Wait(); status != 0 || err != nil || strings.Contains(nodes[0].Log.String(), "aborted at shutdown") {
			t.Errorf("the node did not stop in order: %d, %v", status, err)
		}
		for _, err := range c.c.Resources(c.ctx) {
			c.ok("list", err)
			created.Add(-1)
		}
		if n := created.Load(); n != 0 {
			t.Errorf("there are %d more creates than resources", n)
		}
	})
}

func TestCreatesAtANodeThatIsCutOff(t *testing.T) { onBothPaths(t, inVirtualTime(testCutOffNode)) }

func testCutOffNode(t *testing.T, p createPath) {
	nodes := startNodes(t, 3, api.Config{})
	quorum := nodeOf(t) // stands for the other side of a partition
	inside, across := p.dial(t, []string{nodes[1].url, nodes[2].url}, noNodeTimeout), p.dial(t, []string{nodes[2].url, quorum}, noNodeTimeout)
	nodes[0].kill()
	nodes[1].kill()
	across.c.NeverPause() // so it fails over only if the response says that the node is cut off
	if result := across.created(1, client.CreateOptions{AvoidNode: quorum}); result.Node != quorum {
		t.Errorf("the result is %+v", result)
	}
	inside.c.NeverPause()
	_, err := inside.c.CreateResource(inside.ctx, 1, client.CreateOptions{AvoidNode: nodes[1].url})
	if e := inside.refused("no quorum", err, client.ErrUnavailable); e.Status != 503 || e.RetryAfter != time.Second || !e.Ambiguous || !strings.Contains(e.Detail, "quorum") {
		t.Errorf("the error is %#v", e)
	}
}
