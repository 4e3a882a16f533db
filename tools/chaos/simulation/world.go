// Package simulation runs a whole cluster in one process and in simulated time, over a simulated
// network, disks and clocks. The code under test is the product's own, from the HTTP handlers to
// the state machine. Clients call the nodes while faults are injected. Then all faults end, and Run
// checks the responses and the states of the nodes. Last, a quorum must serve during faults that do not end (lasting.go).
//
// A seed decides which faults come when. Compiled to WebAssembly (wasip1), the same seed gives the
// same run, bit for bit, so that a failure can be repeated.
package simulation

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/tools/chaos/history"
)

const (
	nodes   = 3 // without Options.Shapes
	clients = 5

	requestTimeout = 2 * time.Second // of a node
	clientTimeout  = 3 * time.Second
	longTTL        = time.Hour

	// maxClockError is how far a clock without a fault may be off.
	maxClockError = 10 * time.Millisecond
	// maxFaultDelay is the longest delay that a fault adds to a message.
	maxFaultDelay = 300 * time.Millisecond
)

// Run runs a cluster through the faults that the seed gives, and checks it. Call it in a
// testing/synctest bubble, which provides the simulated time.
func Run(o Options) *Report { return newWorld(o).run() }

func (w *world) run() *Report {
	stopClients := func() {}
	w.fields = drawFieldPlan(newDice(w.o.Seed, 3), w.setup.founders)
	if w.startCluster() && w.awaitFlags() {
		stopClients = w.startClients()
		w.injectAll()
		w.heal()
	}
	stopClients()
	if len(w.violations) == 0 {
		w.readBack()
		w.compareStates()
	}
	if !w.violated() {
		w.checkLastingFaults()
	}
	w.killAll()
	w.checkCalls()
	return w.report()
}

// killAll ends all processes, and waits for their goroutines.
func (w *world) killAll() {
	for _, h := range w.all() {
		h.kill()
	}
	w.net.running.Wait()
	w.running.Wait()
}

// Options describe a run.
type Options struct {
	Seed uint64
	// Faults is the number of faults to inject.
	Faults int
	// Shapes lets the cluster begin with 1, 2, 3 or 5 voters, and an operator add, remove, replace and move nodes
	// during the faults. Without it, the cluster has three voters.
	Shapes bool
	// Plant is a bug to plant, which the run should find.
	Plant Plant
	// OnLine receives the trace line by line, if it is set.
	OnLine func(line string)
}

// Report is the result of a run.
type Report struct {
	Seed uint64
	// Tried counts the injected faults, and Effective those that had an effect, by kind.
	Tried     int
	Effective map[string]int
	// Reached counts what else has happened in a run, such as the removal of a leader.
	Reached map[string]int
	Calls   int // of clients
	Acked   int // calls that succeeded
	// Simulated is the simulated duration of the run.
	Simulated time.Duration
	Terms     int // raft terms that had a leader
	Installs  int // snapshots sent
	// Lines are the trace: everything that happened, in order. Trace is its digest.
	Trace string
	Lines []string
	// Violations are the broken promises. Run finds some, and Check (history.go) adds its own.
	Violations []string
	// Excused counts leases and records that ended early, but are no violation, because one clock
	// was slow while another node was absent: no majority of the clocks was right.
	Excused int
	// History has the clients' calls. Margin is how much too early a lease or record may
	// have ended in it.
	History *history.History
	Margin  time.Duration
	// The fields below are set by Check, which passes History to package check.

	// Examined is how many calls and effects the rules of package check were applied to.
	Examined int
	// Keys counts the keys of the history. For each, Check searches for an order of its calls that
	// explains all responses. For the Undecided ones it gave up, so that only the rules have checked them.
	Keys, Undecided int
}

// Faults returns how many faults had an effect.
func (r *Report) Faults() int {
	sum := 0
	for _, n := range r.Effective {
		sum += n
	}
	return sum
}

// Fault is one injected fault.
type Fault struct {
	Kind, Target string
	effects      atomic.Int64
}

// noteEffect counts an effect of the fault. A fault without any does not count as tested.
func (f *Fault) noteEffect() {
	if f != nil {
		f.effects.Add(1)
	}
}

// trace records everything that happens, in order. Its digest shows whether two runs were equal.
type trace struct {
	start  time.Time
	onLine func(string)

	mu    sync.Mutex
	sum   hash.Hash
	lines []string
}

func (t *trace) add(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	line := fmt.Sprintf("%12.6f ", time.Since(t.start).Seconds()) + fmt.Sprintf(format, args...)
	t.sum.Write([]byte(line + "\n"))
	t.lines = append(t.lines, line)
	if t.onLine != nil {
		t.onLine(line)
	}
}

// world is one run: the hosts, the network, and all that is recorded to check it.
type world struct {
	// The nodes read these at their next start.
	requestTimeout time.Duration // if it is not the constant
	profile        string        // --raft-profile, if it is not the default

	o          Options
	setup      setup
	fields     fieldPlan
	start      time.Time
	trace      *trace
	log        *slog.Logger
	net        *network
	raftChecks *raftChecks
	running    sync.WaitGroup    // goroutines of processes and requests
	cursors    [followers]string // each follower uses only its own
	clocks     wrongClocks
	pauses     atomic.Int32 // calls of pauseFaults without a resume

	mu           sync.Mutex
	hosts        []*host // the machines; one that has lost its disk is replaced by a new one
	hostsMade    int     // hosts so far, replaced ones included
	faults       []*Fault
	damagedDisks map[string]bool   // hosts whose disks were damaged: they may respond with the error "internal"
	loads        map[string][]span // when the store of each host was loading its keys
	absences     []span            // when a node was down, partitioned or being replaced
	slowClocks   []span            // when a clock was behind or losing time
	violations   []string
	excused      int // see Report.Excused
	calls        []*call
	applied      *fsm.Meta       // see committed
	passing      map[string]bool // hosts whose nodes were added, removed or emptied during the run: they may refuse local reads
	revoked      []api.Token     // tokens whose revocation was acknowledged
	traps        []*trap
	reached      map[string]int // see Report.Reached
}

func newWorld(o Options) *world {
	start := time.Now()
	w := &world{
		o: o, setup: newSetup(o), start: start, log: slog.New(slog.DiscardHandler),
		trace: &trace{start: start, onLine: o.OnLine, sum: sha256.New()},
		net:   newNetwork(newDice(o.Seed, 1)), damagedDisks: map[string]bool{}, loads: map[string][]span{},
		clocks: wrongClocks{turn: make(chan struct{}, 1)}, passing: map[string]bool{}, reached: map[string]int{},
	}
	w.raftChecks = newRaftChecks(w)
	w.net.watch = w.raftChecks.seen
	if o.OnLine != nil {
		w.log = slog.New(slog.NewTextHandler(logPrinter{w.trace}, &slog.HandlerOptions{Level: slog.LevelInfo}))
	}
	for range w.setup.founders {
		w.addHost()
	}
	if w.setup.founders == 1 {
		w.clocks.loneVoter = w.hosts[0].id
	}
	return w
}

// addHost adds a host before the first start. Its node is in the list of peers.
func (w *world) addHost() { w.hosts = append(w.hosts, w.newHost("")) }

// logPrinter prints the nodes' logs between the lines of the trace. They are not part of its digest.
type logPrinter struct{ *trace }

func (t logPrinter) Write(b []byte) (int, error) {
	t.onLine("      " + strings.TrimSpace(string(b)))
	return len(b), nil
}

// newHost returns a host with an empty disk. join is the address of a node of the cluster that it
// joins, or "" if it is one of the first hosts.
func (w *world) newHost(join string) *host {
	w.hostsMade++
	name := fmt.Sprintf("n%d", w.hostsMade)
	h := &host{world: w, name: name, id: name, addr: name + ":7000", join: join, changing: make(chan struct{}, 1)}
	h.disk = newDisk(newDice(w.o.Seed, 100+uint64(w.hostsMade)))
	h.disk.fakesSyncs = w.o.Plant == LyingDisk
	h.correctClock()
	return h
}

// correctClock makes the host's clock right, within maxClockError.
func (h *host) correctClock() {
	h.clock.set(h.world.net.dice.between(-maxClockError, maxClockError), 0, nil) // no drift, and no fault
}

// host returns the host at position i.
func (w *world) host(i int) *host {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.hosts[i]
}

func (w *world) all() []*host {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.hosts)
}

func (w *world) named(name string) *host {
	for _, h := range w.all() {
		if h.name == name {
			return h
		}
	}
	return nil
}

func (w *world) isDamaged(h *host) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.damagedDisks[h.name]
}

func (w *world) violate(format string, args ...any) {
	v := fmt.Sprintf(format, args...)
	w.trace.add("VIOLATION %s", v)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.violations = append(w.violations, v)
}

func (w *world) sinceStart(t time.Time) time.Duration { return t.Sub(w.start) }

// span is a stretch of time.
type span struct{ begin, end time.Duration }

func (s span) overlaps(t span) bool { return s.begin < t.end && t.begin < s.end }

// recordSpan runs f, and appends when it began and ended to a list.
func (w *world) recordSpan(into *[]span, f func()) {
	startedAt := w.sinceStart(time.Now())
	f()
	w.mu.Lock()
	defer w.mu.Unlock()
	*into = append(*into, span{startedAt, w.sinceStart(time.Now())})
}

// timeMayStandStill reports whether cluster time may have been late during s, because one clock was
// slow while another node was absent. A lease or record that ended early is then excused (Report.Excused).
// The slow clock must overlap both s and the absence. The absence need not overlap s.
//
// The leader stamps log entries with the latest time that a majority of the clocks has reached. For
// an absent node it counts cluster time as last announced. But a leader that has heard no
// announcement since its start has only the time of the last log entry, which may be old:
//
//	n1 12:00:05   n2 11:00:05 (an hour slow)   n3 down, last entry 11:30:00   stamp 11:30:00
//
// Here the leader counts 11:30:00 for n3. That is the middle of the three times, so it is the stamp.
// When n3 returns, cluster time jumps ahead by half an hour, and leases granted before that expire
// early.
func (w *world) timeMayStandStill(s span) bool {
	for _, slow := range w.slowClocks {
		for _, absent := range w.absences {
			if slow.overlaps(s) && slow.overlaps(absent) {
				return true
			}
		}
	}
	return false
}

func (w *world) report() *Report {
	r := &Report{
		Seed: w.o.Seed, Tried: len(w.faults), Effective: map[string]int{}, Calls: len(w.calls), Simulated: time.Since(w.start),
		Terms: len(w.raftChecks.leaders), Installs: w.raftChecks.installs, Excused: w.excused, History: w.history(), Margin: w.margin(), Violations: w.violations,
		Trace: hex.EncodeToString(w.trace.sum.Sum(nil)), Lines: w.trace.lines, Reached: w.reached,
	}
	for _, f := range w.faults {
		if f.effects.Load() > 0 {
			r.Effective[f.Kind]++
		}
	}
	for _, c := range w.calls {
		if c.ok() {
			r.Acked++
		}
	}
	return r
}

// startCluster starts the nodes and waits until the cluster has formed.
func (w *world) startCluster() bool {
	w.listPeers(w.all()...)
	for _, h := range w.all() {
		if err := h.start(); err != nil {
			w.violate("%v", err)
			return false
		}
	}
	if w.setup.awaitsBootstrap {
		w.send(w.host(0), request{method: http.MethodPost, path: "/v1/cluster/bootstrap", body: map[string]any{}})
	}
	return w.await("the cluster has not formed", time.Minute, w.allReady)
}

func (w *world) allReady() bool {
	for _, h := range w.all() {
		p := h.up()
		if p == nil || p.node.Ready() != nil {
			return false
		}
	}
	return true
}

const pollInterval = 20 * time.Millisecond

// await polls cond. If it does not hold within limit, it reports failure as a violation.
func (w *world) await(failure string, limit time.Duration, cond func() bool) bool {
	for startedAt := time.Now(); !cond(); time.Sleep(pollInterval) {
		if time.Since(startedAt) > limit {
			var why strings.Builder
			for _, h := range w.all() {
				if p := h.up(); p == nil {
					why.WriteString("; " + h.name + " is down")
				} else if err := p.node.Ready(); err != nil {
					why.WriteString("; " + h.name + ": " + err.Error())
				}
			}
			if w.o.Shapes {
				why.WriteString("; " + w.describeShape())
			}
			w.violate("%s in %v%s", failure, limit, why.String())
			return false
		}
	}
	return true
}

// heal starts the nodes that are down, and waits until every node serves.
func (w *world) heal() {
	if w.violated() {
		return
	}
	for _, h := range w.all() {
		if err := h.start(); err != nil {
			w.violate("%v", err)
			return
		}
	}
	w.trace.add("healed")
	if w.await("the cluster does not come back", 30*time.Second, w.allReady) && w.o.Shapes {
		w.await("the cluster does not complete its changes", recoveryLimit, w.settled)
	}
}

// compareStates compares the states of all nodes at the same log index.
func (w *world) compareStates() {
	w.await("the nodes do not come to the same place in the log", 20*time.Second, func() bool {
		var index []uint64
		var sums []string
		for _, h := range w.all() {
			p := h.up()
			if p == nil {
				return false
			}
			before := p.node.Meta().AppliedIndex
			sum, err := p.node.Hash()
			if err != nil || p.node.Meta().AppliedIndex != before {
				return false
			}
			index, sums = append(index, before), append(sums, hex.EncodeToString(sum[:]))
		}
		for i := range index {
			if index[i] != index[0] {
				return false
			}
			if sums[i] != sums[0] {
				w.violate("at entry %d the state of %s is not that of %s", index[0], w.host(i).name, w.host(0).name)
			}
		}
		w.trace.add("all nodes hold state %s at entry %d", sums[0][:16], index[0])
		return true
	})
}
