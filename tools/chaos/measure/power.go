//go:build linux

package measure

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/tools/chaos/fault"
)

// PowerCuts says how many acknowledged responses are lost when all nodes lose power at once. Synced is
// the result for onced, which must lose none. Control is the result for a build that does not sync its
// log. That one must lose some, or the test shows nothing.
type PowerCuts struct {
	Synced  Cuts `json:"synced"`
	Control Cuts `json:"not_synced"`
}

// Cuts is the result for one cluster.
type Cuts struct {
	Cuts  int `json:"cuts"`
	Acked int `json:"acknowledged"`
	Lost  int `json:"lost"` // of those; each is counted once
	Reads int `json:"reads"`
	// Unsynced counts the cuts that destroyed unsynced bytes. A cut that destroys none
	// has tested nothing.
	Unsynced int    `json:"cuts_that_took_unsynced_bytes"`
	Example  string `json:"example,omitempty"` // of what was lost
	// Gone says why the cluster did not come back. Only a control may fail in this way.
	Gone string `json:"did_not_come_back,omitempty"`
}

// ErrLost: the cluster lost acknowledged responses. ErrUnproven: the control lost nothing.
var (
	ErrLost     = errors.New("acknowledged responses were lost")
	ErrUnproven = errors.New("the control, which does not sync, lost nothing either: nothing is shown")
)

// Verdict returns ErrLost, ErrUnproven or nil.
func (p *PowerCuts) Verdict() error {
	switch {
	case p.Synced.Lost > 0:
		return fmt.Errorf("%w: %d of %d", ErrLost, p.Synced.Lost, p.Synced.Acked)
	case p.Control.Lost == 0 || p.Synced.Cuts == 0 || p.Synced.Acked == 0:
		return ErrUnproven
	}
	return nil
}

const (
	clientsPerNode = 4
	// acksPerCut is how many responses must be acknowledged before the next cut.
	acksPerCut = 100
	// readers is how many goroutines read the responses back.
	readers = 16
	// sampleSize is how many of the earlier responses are read again after a cut.
	sampleSize = 200
)

// acked is one acknowledged response.
type acked struct{ key, response string }

// powerTest is a cluster whose power is cut, and what it has acknowledged.
type powerTest struct {
	cluster *fault.Cluster
	chance  *rand.Rand
	all     []acked
	lost    map[string]bool // by key
	Cuts                    // the result so far. Its counters are used directly: p.Acked, p.Lost and so on
}

// CutsOf repeatedly cuts the power of all nodes under load. The cluster must have disks of its own.
// After each cut it reads the responses since the last cut, and a sample of the earlier ones, from every
// node. At the end it reads all of them.
//
// control says that the nodes do not sync. If they have lost responses and then fail, the run ends early
// without an error.
func CutsOf(ctx context.Context, c *fault.Cluster, cuts int, seed uint64, control bool, progress io.Writer) (Cuts, error) {
	p := &powerTest{cluster: c, chance: rand.New(rand.NewPCG(seed, 0)), lost: map[string]bool{}}
	for p.Cuts.Cuts < cuts {
		if err := p.cut(ctx, progress, cuts); err != nil {
			if control && ctx.Err() == nil && p.Lost > 0 {
				p.Gone = err.Error()
				return p.Cuts, nil
			}
			return p.Cuts, fmt.Errorf("cut %d: %w", p.Cuts.Cuts+1, err)
		}
	}
	fmt.Fprintf(progress, "reading all %d responses from every node\n", len(p.all))
	if err := p.readBack(ctx, p.all); err != nil {
		return p.Cuts, fmt.Errorf("read everything back: %w", err)
	}
	return p.Cuts, nil
}

// cut loads the cluster, cuts its power and reads the responses back.
func (p *powerTest) cut(ctx context.Context, progress io.Writer, cuts int) error {
	began := time.Now()
	batch, event, err := p.loadAndCut(ctx)
	if err != nil {
		return err
	}
	if event.Evidence != "" { // the cut destroyed bytes that were not synced
		p.Unsynced++
	}
	earlier := p.sample()
	p.all = append(p.all, batch...)
	p.Acked = len(p.all)
	p.Cuts.Cuts++
	if err := p.readBack(ctx, append(batch, earlier...)); err != nil {
		return err
	}
	fmt.Fprintf(progress, "cut %d of %d: %d acknowledged since the last, %d of %d lost in all, %v\n",
		p.Cuts.Cuts, cuts, len(batch), p.Lost, p.Acked, Span(time.Since(began)))
	return nil
}

// sample returns some of the responses acknowledged so far.
func (p *powerTest) sample() (some []acked) {
	for range min(sampleSize, len(p.all)) {
		some = append(some, p.all[p.chance.IntN(len(p.all))])
	}
	return some
}

// loadAndCut has clients create keys, and cuts the power when enough are acknowledged.
// Each client stops at its first failure after that.
func (p *powerTest) loadAndCut(ctx context.Context) (batch []acked, event fault.Event, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex       // guards batch
	var cutting atomic.Bool // set just before the cut
	var loading sync.WaitGroup
	enough := make(chan struct{}) // closed when batch has acksPerCut responses
	for i := range clientsPerNode * len(p.cluster.Nodes) {
		n := p.cluster.Nodes[i%len(p.cluster.Nodes)]
		loading.Go(func() {
			for serial := 0; ctx.Err() == nil; serial++ {
				key := fmt.Sprintf("cut-%d-%d-%d", p.Cuts.Cuts, i, serial)
				response, err := responseTo(ctx, n, key)
				switch {
				case err == nil:
					mu.Lock()
					if batch = append(batch, acked{key, response}); len(batch) == acksPerCut {
						close(enough)
					}
					mu.Unlock()
				case cutting.Load():
					return
				}
			}
		})
	}
	bound, cancelBound := context.WithTimeout(ctx, calmWithin)
	defer cancelBound()
	select {
	case <-enough:
		cutting.Store(true)
		event = p.cluster.Inject(ctx, time.Now(), fault.Step{Kinds: []string{"power-cut-all"}})
		err = event.Err
	case <-bound.Done():
		err = fmt.Errorf("wait for %d responses: %w", acksPerCut, bound.Err())
	}
	cancel()
	loading.Wait()
	return batch, event, err
}

// responseTo creates a resource under the key through a node, and returns the response, with the id of
// the resource. If the key is used already, that is the recorded response.
func responseTo(ctx context.Context, n *fault.Node, key string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callWithin)
	defer cancel()
	response, err := n.Call(ctx, http.MethodPost, "/create", createBody(key))
	return string(response), err
}

// readBack sends the requests of the responses again, to every node. Each must get the acknowledged
// response, byte for byte. If the key was lost, a new resource is created, with another id.
func (p *powerTest) readBack(ctx context.Context, responses []acked) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var mu sync.Mutex     // guards the counts in p
	var next atomic.Int64 // numbers the reads: one for each response and node
	var reading sync.WaitGroup
	for range readers {
		reading.Go(func() {
			for ctx.Err() == nil {
				i := int(next.Add(1)) - 1
				if i >= len(responses)*len(p.cluster.Nodes) {
					return
				}
				n, want := p.cluster.Nodes[i%len(p.cluster.Nodes)], responses[i/len(p.cluster.Nodes)]
				got, err := responseTo(ctx, n, want.key)
				if err != nil {
					cancel(fmt.Errorf("read %s back from %s: %w", want.key, n.Name(), err))
					return
				}
				mu.Lock()
				p.count(want, got, n.Name())
				mu.Unlock()
			}
		})
	}
	reading.Wait()
	return context.Cause(ctx)
}

// count counts a response that was read back, and whether it shows a loss.
func (p *powerTest) count(want acked, got, from string) {
	p.Reads++
	if got == want.response || p.lost[want.key] {
		return
	}
	p.lost[want.key] = true
	p.Lost++
	if p.Example == "" {
		p.Example = fmt.Sprintf("%s: acknowledged %q, %s responds with %q", want.key, want.response, from, got)
	}
}

// Print writes a table and the verdict.
func (p *PowerCuts) Print(to io.Writer) error {
	row := func(name string, c Cuts) []string {
		return []string{name, fmt.Sprint(c.Cuts), fmt.Sprint(c.Unsynced), fmt.Sprint(c.Acked), fmt.Sprint(c.Lost), fmt.Sprint(c.Reads)}
	}
	err := table(to, []string{"onced", "cuts of all nodes", "took unsynced bytes", "acknowledged", "lost", "reads"},
		[][]string{row("as it is", p.Synced), row("built not to sync (control)", p.Control)})
	for _, what := range []string{p.Synced.Example, p.Control.Gone} {
		if what != "" {
			fmt.Fprintln(to, what)
		}
	}
	verdict := "nothing acknowledged was lost, and the control shows that it would be seen"
	if wrong := p.Verdict(); wrong != nil {
		verdict = wrong.Error()
	}
	fmt.Fprintf(to, "\n%s\n", verdict)
	return err
}
