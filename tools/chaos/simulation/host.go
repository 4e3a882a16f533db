package simulation

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cluster"
)

// host is a simulated machine: a disk, a clock, and the process that runs on it.
//
// All hosts are parts of one Go program, so a process cannot really be killed. A crash cuts it off
// instead: the next process gets the disk as the crash left it, and nothing that the old goroutines
// still do reaches that disk, the peers or clients.
type host struct {
	world *world
	name  string
	id    string // of its node: the name, unless it has the id of a former node

	// world.mu guards these. Only the operators change them once the cluster runs.
	addr          string
	peers         []cluster.Peer
	join          string      // instead of peers: the address of a node of the cluster to join
	outsider      bool        // its node waits to be added, was removed, or is lost
	lateFlag      bool        // its --unique has history.LateField
	revokedBefore []api.Token // the tokens that were revoked before its node was added

	clock     wallClock
	catchesUp atomic.Bool // its node is new, and has got neither entry 1 nor a snapshot yet
	hangs     atomic.Bool // its disk hangs for so long that its node may exit

	changing chan struct{} // a lock for starts and stops, which can be held while time passes
	keptDown atomic.Int32  // calls of keepDown without a release

	mu      sync.Mutex
	disk    *disk
	process *process // nil if none is up
}

// process is one run of a node.
type process struct {
	host    *host
	disk    *disk
	port    *port
	node    *cluster.Node
	handler http.Handler
	flagged bool          // it was started with host.lateFlag
	dead    chan struct{} // closed when it has died or was stopped
	ended   chan struct{} // closed after dead, when all its goroutines have ended
	applied chan struct{} // depth 1: its node has applied entries
	dying   sync.Once     // for die
	closing atomic.Bool   // close was called
	closed  chan struct{} // closed when the first call of close returns

	intake   sync.Mutex     // guards refusing and additions to inFlight
	inFlight sync.WaitGroup // requests in flight
	refusing bool           // takes no more requests
}

// wallClock is a host's clock, which may be wrong.
type wallClock struct {
	mu    sync.Mutex
	ahead time.Duration // how wrong it was at the time since
	rate  float64       // seconds gained per second
	since time.Time
	fault *Fault // what made it wrong, or nil
}

func (c *wallClock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	if c.fault != nil {
		c.fault.noteEffect()
	}
	return now.Add(c.ahead + time.Duration(c.rate*float64(now.Sub(c.since))))
}

// set makes the clock wrong by ahead from now on, and lets it drift at rate.
func (c *wallClock) set(ahead time.Duration, rate float64, f *Fault) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ahead, c.rate, c.since, c.fault = ahead, rate, time.Now(), f
}

func (h *host) lock() (unlock func()) {
	h.changing <- struct{}{}
	return func() { <-h.changing }
}

// keepDown crashes the host, and reports whether it was up. No lane can start it again before release.
func (h *host) keepDown(powerCut bool) (died bool) {
	defer h.lock()()
	h.keptDown.Add(1)
	died, _, _ = h.crash(powerCut)
	return died
}

func (h *host) release() { h.keptDown.Add(-1) }

func (h *host) isKeptDown() bool { return h.keptDown.Load() > 0 }

func (h *host) currentDisk() *disk {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.disk
}

// start starts a process on the host's disk, unless one is up, or the host is kept down.
//
// It holds no mutex while it waits for the disk: in testing/synctest, time stands still
// while a goroutine waits for a mutex.
func (h *host) start() error { return h.startLoading(0) }

// usualLoad is the longest time that a store takes to load its keys without a fault.
const usualLoad = 20 * time.Millisecond

// startLoading is start, with a store that takes extra time to load its keys.
func (h *host) startLoading(extra time.Duration) error {
	defer h.lock()()
	if h.up() != nil || h.isKeptDown() {
		return nil
	}
	h.disk.loadTime = h.disk.dice.between(extra, extra+usualLoad)
	proc := &process{
		host: h, disk: h.disk,
		dead: make(chan struct{}), ended: make(chan struct{}), closed: make(chan struct{}), applied: make(chan struct{}, 1),
	}
	w := h.world
	w.mu.Lock()
	now := w.sinceStart(time.Now())
	w.loads[h.name] = append(w.loads[h.name], span{now, now + h.disk.loadTime})
	cfg := cluster.Config{
		NodeID: h.id, DataDir: h.name, RaftAddr: h.addr, HTTPAddr: h.name + ":80", Peers: h.peers, Join: h.join, AwaitBootstrap: w.setup.awaitsBootstrap,
		SnapshotEntries: w.setup.snapshotEntries, SnapshotInterval: 300 * time.Millisecond, TrailingLogs: w.setup.trailingEntries,
		RequestTimeout: cmp.Or(w.requestTimeout, requestTimeout), Profile: w.profile, Log: w.log, Clock: h.clock.now, Platform: platform{h.disk, proc},
		Unique: h.uniqueFlags(), UniqueStep: w.fields.step,
	}
	proc.flagged = h.lateFlag
	w.mu.Unlock()
	node, err := cluster.Open(context.Background(), cfg)
	if err != nil {
		return fmt.Errorf("start %s: %w", h.name, err)
	}
	proc.node = node
	proc.handler = api.New(api.Config{
		Cluster: w.o.Plant.wrap(node), TTL: longTTL, Log: w.log,
	})
	h.mu.Lock()
	h.process = proc
	h.mu.Unlock()
	w.running.Go(proc.watch)
	if w.o.Shapes {
		w.running.Go(proc.tryRevokedTokens)
	}
	return nil
}

// watch ends the process when its node reports a fatal error.
func (p *process) watch() {
	select {
	case err := <-p.node.Fatal():
		h, w := p.host, p.host.world
		w.trace.add("%s exits: %v", h.name, err)
		if w.o.Shapes && !isClosed(p.dead) && !w.isDamaged(h) && !h.hangs.Load() && !strings.Contains(err.Error(), errDisk.Error()) {
			w.violate("%s exits, although its disk works: %v", h.name, err)
		}
		p.die(false)
	case <-p.dead:
	}
}

// up returns the running process, or nil.
func (h *host) up() *process {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.process
}

// kill ends the process, if one is up, like kill -9.
func (h *host) kill() { h.crash(false) }

// crash ends the process, if one is up, like kill -9, or like a power cut if powerCut is set. It
// returns how many writes were lost and how many connections broke.
func (h *host) crash(powerCut bool) (died bool, lost, broken int) {
	p := h.up()
	if p == nil {
		return false, 0, 0
	}
	return p.die(powerCut)
}

// die cuts a process off from its disk, its port and its connections at this instant. Its node is
// then closed in the background. Only the first call has an effect, and returns died = true.
func (p *process) die(powerCut bool) (died bool, lost, broken int) {
	p.dying.Do(func() {
		died = true
		h := p.host
		h.world.noteApplied(p.node.Meta())
		h.reachInBuild("crash-in-build")
		h.mu.Lock()
		var next *disk
		next, lost = p.disk.afterCrash(powerCut)
		h.disk, h.process = next, nil
		h.mu.Unlock()
		p.disk.heal() // so that old goroutines do not hang on a stalled disk
		close(p.dead)
		if p.port != nil {
			_ = p.port.Close()
		}
		broken = h.world.net.reset(func(from, to string) bool { return from == h.name || to == h.name })
		h.world.running.Go(func() {
			defer close(p.ended)
			p.close()
		})
	})
	return died, lost, broken
}

// admitRequest counts a new request. It returns false if the process takes no more.
func (p *process) admitRequest() bool {
	p.intake.Lock()
	defer p.intake.Unlock()
	if !p.refusing {
		p.inFlight.Add(1)
	}
	return !p.refusing
}

// stop ends the process like SIGTERM: it finishes the requests in flight.
func (h *host) stop() error {
	defer h.lock()()
	p := h.up()
	if p == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	err := p.node.Drain(ctx)
	p.intake.Lock()
	p.refusing = true
	p.intake.Unlock()
	p.inFlight.Wait()
	h.world.noteApplied(p.node.Meta())
	p.close()
	p.die(false)
	<-p.ended
	return err
}

// close closes the node and waits for its goroutines. A crash during a stop calls it a second time. With a
// sync.Once, that call would wait for a mutex, and so stop the time that the first call needs.
func (p *process) close() {
	if !p.closing.Swap(true) {
		_ = p.node.Close()
		close(p.closed)
	}
	<-p.closed
}
