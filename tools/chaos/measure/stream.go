//go:build linux

package measure

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/chaos/node"
)

const (
	// callWithin is longer than the 10 s that a node works on a request, so that clients see its
	// error and not a timeout.
	callWithin = 20 * time.Second
	// defaultEvery is the usual interval at which a client makes calls, whether or not the last one
	// has ended.
	defaultEvery = 20 * time.Millisecond
	// calmSuccesses is how many calls of each client must succeed before the load counts
	// as undisturbed.
	calmSuccesses = 10
	// calmWithin bounds a wait for the cluster or its clients to work.
	calmWithin = 60 * time.Second
	pollEvery  = 5 * time.Millisecond
)

// stream is a light, steady load that shows how long an outage lasts: the longest time between two
// successes. Each client starts a call with a new key every 20 ms, even if earlier ones have no
// response yet. So a call that hangs does not hide the end of the outage.
type stream struct {
	began   time.Time
	clients []Client
	every   time.Duration // between two calls of a client
	timeout time.Duration // timeout of each call
	cancel  func()
	running sync.WaitGroup

	mu       sync.Mutex
	calls    []call                   // those that have ended, in that order
	inFlight []map[time.Duration]bool // calls in flight of each client, by when they were due
}

// Client sends one request and returns what went wrong.
type Client func(ctx context.Context, key string) error

// Failure is an error that is counted by its text.
type Failure string

func (f Failure) Error() string { return string(f) }

func create(ctx context.Context, n *fault.Node, key string) error {
	_, err := n.Call(ctx, http.MethodPost, "/create", createBody(key))
	return err
}

func createBody(key string) string { return fmt.Sprintf(`{"idempotencyKey":%q,"data":1}`, key) }

// HTTPClient returns a client with the retry loop of a program that has no library: it uses the nodes in
// turn, and tries the next one after any failure, or after a second without a response.
func HTTPClient(c *fault.Cluster) Client {
	var turn atomic.Int64
	return func(ctx context.Context, key string) (err error) {
		first := int(turn.Add(1))
		for i := range c.Nodes {
			try, cancel := context.WithTimeout(ctx, time.Second)
			err = create(try, c.Nodes[(first+i)%len(c.Nodes)], key)
			cancel()
			if err == nil {
				break
			}
		}
		return err
	}
}

// GoClient returns a client that does work under each key through package client. Call stop
// while the cluster still runs: it waits for the releases of calls that were broken off.
func GoClient(cluster *fault.Cluster) (_ Client, stop func() error, _ error) {
	cfg := client.Config{HTTPClient: &http.Client{Transport: &http.Transport{DialContext: cluster.DialContext, MaxIdleConnsPerHost: 64}}}
	for _, n := range cluster.Nodes {
		cfg.Nodes = append(cfg.Nodes, n.HTTPAddr)
	}
	c, err := client.New(cfg)
	if err != nil {
		return nil, nil, err
	}
	stop = func() error {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		return c.Shutdown(ctx)
	}
	return func(ctx context.Context, key string) error {
		err := c.Do(ctx, key, func(context.Context, client.Claim) error { return nil })
		if known, ok := errors.AsType[*client.Error](err); ok {
			return Failure(known.Code())
		}
		return err
	}, stop, nil
}

// startStream starts the clients. Their keys begin with name.
func startStream(ctx context.Context, name string, every, timeout time.Duration, clients ...Client) *stream {
	ctx, cancel := context.WithCancel(ctx)
	s := &stream{began: time.Now(), clients: clients, every: every, timeout: timeout, cancel: cancel}
	for range clients {
		s.inFlight = append(s.inFlight, map[time.Duration]bool{})
	}
	for i := range clients {
		s.running.Go(func() { s.run(ctx, i, name) })
	}
	return s
}

// run makes the calls of one client. Each is due at a fixed time. If this process was delayed, calls
// are late, but none is left out.
func (s *stream) run(ctx context.Context, client int, name string) {
	offset := time.Duration(client) * s.every / time.Duration(len(s.clients)) // the clients take turns
	for serial := 1; ; serial++ {
		due := time.Duration(serial)*s.every + offset
		select {
		case <-time.After(due - s.now()):
			s.running.Go(func() { s.call(ctx, client, fmt.Sprintf("%s-%d-%d", name, client, serial), due) })
		case <-ctx.Done():
			return
		}
	}
}

func (s *stream) call(ctx context.Context, client int, key string, due time.Duration) {
	bound, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	s.mu.Lock()
	s.inFlight[client][due] = true
	s.mu.Unlock()
	err := s.clients[client](bound, key)
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.inFlight[client], due)
	if ctx.Err() == nil { // otherwise stop has cancelled the call
		s.calls = append(s.calls, call{client, due, s.now(), failureOf(err)})
	}
}

// failureOf names the failure that a client saw.
func failureOf(err error) string {
	var refused *node.Refusal
	var named Failure
	switch {
	case err == nil:
		return ""
	case errors.As(err, &named):
		return string(named)
	case errors.As(err, &refused):
		return fmt.Sprintf("status %d", refused.Status)
	case errors.Is(err, syscall.ECONNREFUSED):
		return "connection refused"
	case errors.Is(err, context.DeadlineExceeded):
		return "no response in time"
	}
	return "connection broken"
}

func (s *stream) now() time.Duration { return time.Since(s.began) }

func (s *stream) stop() {
	s.cancel()
	s.running.Wait()
}

// callsOf returns the finished calls of one client.
func (s *stream) callsOf(client int) []call {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.calls), func(c call) bool { return c.client != client })
}

// awaitSuccesses waits until every client has had 10 successes with calls due after since,
// and no earlier call is in flight.
func (s *stream) awaitSuccesses(ctx context.Context, since time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, calmWithin)
	defer cancel()
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	for !s.allSucceed(since) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("wait for successes of every client: %w", ctx.Err())
		}
	}
	return nil
}

// allSucceed reports whether the condition of awaitSuccesses holds.
func (s *stream) allSucceed(since time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	successes := map[int]int{}
	for _, c := range slices.Backward(s.calls) {
		if c.done < since {
			break // calls are ordered by their end
		}
		if c.due >= since && c.failure == "" {
			successes[c.client]++
		}
	}
	for c := range s.clients {
		if successes[c] < calmSuccesses {
			return false
		}
		for due := range s.inFlight[c] {
			if due < since {
				return false
			}
		}
	}
	return true
}
