package simulation

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// writers are the clients during lasting faults, one at each host. Each create has a new key, because a node
// replays an old one without a quorum. Their calls are checked with those of the other clients.
type writers struct {
	*world
	dice  *dice
	hosts []*host
	keys  atomic.Int64 // how many they have used
}

// writersPrefix begins their keys. Like all keys of creates, it begins with c.
const writersPrefix = "cw"

func (ws *writers) create(h *host, key string) *call {
	unique := key + "@example.org"
	r := createRequest(key, "a", unique)
	r.timeout = defaultRequestTimeout + time.Second
	c := &client{world: ws.world, id: readBackClient + 1}
	return c.doAt(h, &call{verb: "create", key: key, variant: "a", unique: unique}, r)
}

// createWhile lets each writer create until more returns false for its last call, and waits for all.
func (ws *writers) createWhile(more func(*call) bool) {
	var running sync.WaitGroup
	for _, h := range ws.hosts {
		running.Go(func() {
			for !ws.violated() && more(ws.create(h, fmt.Sprint(writersPrefix, ws.keys.Add(1)))) {
				time.Sleep(ws.dice.between(0, 500*time.Millisecond))
			}
		})
	}
	running.Wait()
}

// startLoad sends creates that need not succeed. stop does not wait for those in flight.
func (ws *writers) startLoad() (stop func()) {
	stopped := make(chan struct{})
	ws.running.Go(func() { ws.createWhile(func(*call) bool { return !isClosed(stopped) }) })
	return func() { close(stopped) }
}

// awaitCreates requires that a create succeeds at each host within limit, and returns how long that took.
func (ws *writers) awaitCreates(limit time.Duration) time.Duration {
	startedAt := time.Now()
	ws.createWhile(func(c *call) bool {
		if time.Since(startedAt) > limit {
			ws.violate("a quorum runs, and no create succeeds in %v: %v", limit, c)
		}
		return !c.ok()
	})
	ws.trace.add("the writers have waited %.3f s, of at most %.3f s", time.Since(startedAt).Seconds(), limit.Seconds())
	return time.Since(startedAt)
}

// requireCreates requires that every create succeeds within limit, while during runs.
func (ws *writers) requireCreates(limit time.Duration, during func()) {
	over := make(chan struct{})
	go func() { during(); close(over) }()
	ws.createWhile(func(c *call) bool {
		if !c.ok() || c.end-c.begin > limit {
			ws.violate("creates have resumed, but one fails or takes more than %v: %v", limit, c)
		}
		return !isClosed(over)
	})
	<-over
}

// readBack repeats each acknowledged create at any node, also at those that were lost. checkCalls compares the responses.
func (ws *writers) readBack() {
	ws.mu.Lock()
	calls := slices.Clone(ws.calls)
	ws.mu.Unlock()
	all := ws.all()
	for _, c := range calls {
		if !c.ok() || !strings.HasPrefix(c.key, writersPrefix) {
			continue
		}
		if again := ws.create(all[ws.dice.below(len(all))], c.key); !again.ok() {
			ws.violate("with all well again a create is not replayed: %v", again)
			return
		}
	}
}
