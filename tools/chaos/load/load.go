// Package load runs the clients of a chaos run. Over real sockets and at all nodes, they use
// onced correctly and incorrectly, and record every call and its response. Each worker plays one
// script after the other: a short story of some clients and one key. A seed decides which kinds of
// script a worker plays. The details also depend on timing.
package load

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/tools/chaos/history"
)

// Node says how clients reach a node.
type Node struct {
	ID      string
	API     string // base URL
	Gateway string // base URL; empty without one
}

// Config describes the load. Nodes, Dial, History, Clock and TTL are required.
type Config struct {
	Nodes []Node
	// Dial connects to a node.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// File holds the certificates of the cluster. It is needed if an API is https.
	File    *cert.File
	History *history.Writer
	// Clock returns the time for the history.
	Clock func() history.Nano
	Seed  uint64
	// Scripts is the number of workers, and so of keys that are worked on at a time. Default 24.
	Scripts int
	// Pause is the mean time between two calls of a client. Default 40 ms.
	Pause time.Duration
	// Timeout is how long a client waits for a response. Default 3 s.
	Timeout time.Duration
	// TTL is the retention that the nodes were started with.
	TTL time.Duration
	// KeepKeys is how many keys are read again at the end, to see that nothing was lost. Default 1000.
	KeepKeys int
	// CreateOnly leaves out the Key API's claims and the gateway: every key is one of POST /create.
	// No worker then idles until a key expires: FollowKeys tests expiry.
	CreateOnly bool
	// LateField adds the clients of a unique field that is added and removed during the run (field.go).
	LateField bool
	// Tickets adds buyers and followers (tickets.go). The nodes need history.SeatField as a unique field.
	Tickets bool
}

func (c Config) withDefaults() Config {
	c.Scripts = cmp.Or(c.Scripts, 24)
	c.Pause = cmp.Or(c.Pause, 40*time.Millisecond)
	c.Timeout = cmp.Or(c.Timeout, 3*time.Second)
	c.KeepKeys = cmp.Or(c.KeepKeys, 1000)
	return c
}

// Load is the load of one run.
type Load struct {
	cfg       Config
	http      *http.Client
	callsMade atomic.Uint64 // also the id of the last call
	keysUsed  atomic.Uint64
	responses atomic.Uint64
	cursors   [followers]string // each follower uses only its own

	mu               sync.Mutex // guards the fields below
	sampledScripts   []*script  // a sample of the finished scripts, whose keys are read at the end
	sampledResources []resource // the same for created resources
	scriptsSeen      int        // how many scripts were offered to sampledScripts
	resourcesSeen    int        // how many resources were offered to sampledResources
	chance           *rand.Rand
	emails           []string // up to 200 values of the unique field that were used
}

type resource struct{ id, key string }

// New returns a load that has not started.
func New(cfg Config) *Load {
	cfg = cfg.withDefaults()
	return &Load{
		cfg: cfg, chance: rand.New(rand.NewPCG(cfg.Seed, 1)),
		http: &http.Client{
			Transport: cfg.File.Operator(&http.Transport{
				DialContext: cfg.Dial, MaxIdleConnsPerHost: 64, IdleConnTimeout: 10 * time.Second, DisableCompression: true,
			}),
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	}
}

// Calls returns how many calls were made so far, and how many got a response.
func (l *Load) Calls() (made, responses uint64) { return l.callsMade.Load(), l.responses.Load() }

// Run works until ctx ends. It returns when every client has its last response or has timed
// out.
func (l *Load) Run(ctx context.Context) {
	var others sync.WaitGroup
	defer others.Wait()
	if l.cfg.LateField {
		others.Go(func() { l.playLateField(ctx) })
	}
	if l.cfg.Tickets {
		others.Go(func() { l.playTickets(ctx) })
	}
	concurrently(l.cfg.Scripts, func(worker int) {
		chance := rand.New(rand.NewPCG(l.cfg.Seed, uint64(worker)+2))
		for ctx.Err() == nil {
			l.play(ctx, worker, chance)
		}
	})
}

// Keys returns how many keys have been used so far: one for each script.
func (l *Load) Keys() int { return int(l.keysUsed.Load()) }

// Close ends the clients' connections.
func (l *Load) Close() { l.http.CloseIdleConnections() }

// play runs one script: clients that work on one key, or on the same key in several
// namespaces. Of 100 scripts, 6 send a batch of creates, 20 create a resource, 8 make a purchase, 5 cancel a
// checkout, 35 use the Key API in other ways and 26 the gateway.
func (l *Load) play(ctx context.Context, worker int, chance *rand.Rand) {
	n := l.keysUsed.Add(1)
	s := &script{Load: l, ctx: ctx, chance: &dice{rand: rand.New(rand.NewPCG(chance.Uint64(), n))}, client: worker, key: keyName(n)}
	switch roll := chance.IntN(100); {
	case roll < 6 || l.cfg.CreateOnly && roll < 20:
		s.playBatch()
	case roll < 26 || l.cfg.CreateOnly:
		s.playCreate()
	case roll < 34:
		s.playPurchase()
	case roll < 39:
		s.playCheckout()
	case roll < 74 || l.cfg.Nodes[0].Gateway == "":
		s.playKey()
	default:
		s.playGateway()
	}
}

// keyName returns the name of key n. Every seventh must be escaped in a path.
func keyName(n uint64) string {
	if n%7 == 0 {
		return fmt.Sprintf("k/%d?#%%", n)
	}
	return fmt.Sprintf("k-%d", n)
}

// rememberScript keeps a random sample of the scripts, whose keys are read at the end.
func (l *Load) rememberScript(s *script) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.scriptsSeen++
	l.sampledScripts = reservoirSample(l.sampledScripts, s, l.scriptsSeen, l.cfg.KeepKeys, l.chance)
}

// keepResources is how many resources are read again at the end.
const keepResources = 1000

func (l *Load) rememberResource(id, key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.resourcesSeen++
	l.sampledResources = reservoirSample(l.sampledResources, resource{id, key}, l.resourcesSeen, keepResources, l.chance)
}

// reservoirSample offers next, which is item number seen, to a sample of at most size items. All
// items seen have the same chance to be in it.
func reservoirSample[T any](sample []T, next T, seen, size int, chance *rand.Rand) []T {
	if len(sample) < size {
		return append(sample, next)
	}
	if i := chance.IntN(seen); i < size {
		sample[i] = next
	}
	return sample
}

// email returns the value of a unique field. In 40 % of all cases it was used before.
func (l *Load) email(d *dice) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.emails) > 0 && d.withPercent(40) {
		return l.emails[d.below(len(l.emails))]
	}
	email := fmt.Sprintf("user%d@example.com", d.uint64())
	if len(l.emails) < 200 {
		l.emails = append(l.emails, email)
	} else {
		l.emails[d.below(len(l.emails))] = email
	}
	return email
}

// dice is a random source for several goroutines.
type dice struct {
	mu   sync.Mutex
	rand *rand.Rand
}

func (d *dice) below(n int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rand.IntN(n)
}

func (d *dice) uint64() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rand.Uint64()
}

// withPercent returns true with a probability of percent.
func (d *dice) withPercent(percent int) bool { return d.below(100) < percent }

// around returns a random duration up to twice the mean.
func (d *dice) around(mean time.Duration) time.Duration {
	return time.Duration(d.below(int(2*mean) + 1))
}
