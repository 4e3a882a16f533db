package fault

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/internal/tests/netns"
	"github.com/onced/onced/tools/chaos/disk"
	"github.com/onced/onced/tools/chaos/node"
)

// This file injects the faults of one Step (plan.go), and has what many faults share.

// healWithin bounds the healing of a step.
const healWithin = 90 * time.Second

// Event is the outcome of a step.
type Event struct {
	Kind  string   // two kinds are joined by "+"
	Nodes []string // the affected nodes
	// Begin and End count from the start time given to Inject. At End everything is
	// healed and all nodes are ready.
	Begin, End time.Duration
	// Evidence shows that the fault had an effect, such as "n2, process 4711, was killed".
	// It is empty if nothing shows that, or if one of two faults has no evidence.
	Evidence string
	Err      error // the fault could not be injected, or not be healed
}

// Inject runs a step, heals it and waits until all nodes are ready. If ctx ends, it heals at once.
// Only one step may run at a time.
//
// A test whose faults had no effect proves nothing. So each fault also collects evidence: a process
// that was killed, packets that were dropped, or a new leader.
func (c *Cluster) Inject(ctx context.Context, start time.Time, step Step) Event {
	event := Event{Kind: step.String(), Begin: time.Since(start)}
	before := c.Leadership(ctx)
	faults := make([]*injection, len(step.Kinds))
	errs := make([]error, len(step.Kinds))
	var running sync.WaitGroup
	for i, kind := range step.Kinds {
		f := &injection{Cluster: c, chance: rand.New(rand.NewPCG(step.Seed, uint64(i))), hold: step.Hold, before: before}
		faults[i] = f
		k, known := catalogue[kind]
		if !known || !c.supports(k) {
			errs[i] = fmt.Errorf("there is no fault %s here", kind)
			continue
		}
		running.Go(func() { errs[i] = k.run(ctx, f) })
	}
	running.Wait()
	healing, cancel := context.WithTimeout(context.WithoutCancel(ctx), healWithin)
	defer cancel()
	for _, f := range faults {
		errs = append(errs, f.heal(healing))
	}
	errs = append(errs, c.Heal(healing))
	after := c.Leadership(healing)
	var evidence []string
	for _, f := range faults {
		event.Nodes = append(event.Nodes, f.nodes...)
		if len(f.evidence) > 0 {
			evidence = append(evidence, strings.Join(f.evidence, ", "))
		}
	}
	slices.Sort(event.Nodes)
	event.Nodes = slices.Compact(event.Nodes)
	event.End, event.Err = time.Since(start), errors.Join(errs...)
	if len(evidence) == len(faults) && event.Err == nil {
		event.Evidence = strings.Join(evidence, "; ")
		if after.Term > before.Term {
			event.Evidence += fmt.Sprintf("; %v led before, %v after", before, after)
		}
	}
	return event
}

// injection is one fault in progress. The function of a fault breaks something, registers how to undo
// that (onHeal), and records what shows its effect (addEvidence).
type injection struct {
	*Cluster
	chance *rand.Rand
	hold   time.Duration // about how long the fault lasts
	before Leadership    // who led before the fault

	nodes    []string // names of the affected nodes
	evidence []string
	undo     []func(context.Context) error // called last to first
}

// affects adds nodes to Event.Nodes.
func (f *injection) affects(nodes ...*Node) {
	for _, n := range nodes {
		f.nodes = append(f.nodes, n.Name())
	}
}

// addEvidence records something that shows that the fault had an effect.
func (f *injection) addEvidence(format string, args ...any) {
	f.evidence = append(f.evidence, fmt.Sprintf(format, args...))
}

// onHeal registers do, which runs when the fault ends, whatever its outcome.
func (f *injection) onHeal(do func(context.Context) error) { f.undo = append(f.undo, do) }

func (f *injection) heal(ctx context.Context) error {
	var errs []error
	for _, do := range slices.Backward(f.undo) {
		errs = append(errs, do(ctx))
	}
	f.undo = nil
	return errors.Join(errs...)
}

func (f *injection) randomNode() *Node { return f.Nodes[f.chance.IntN(len(f.Nodes))] }

func (c *Cluster) awaitLeader(ctx context.Context) (*Node, error) {
	current, err := c.awaitLeadership(ctx)
	return current.Leader, err
}

func (c *Cluster) awaitLeadership(ctx context.Context) (current Leadership, err error) {
	ctx, cancel := context.WithTimeout(ctx, readyWithin)
	defer cancel()
	err = await(ctx, "a leader", func() bool {
		current = c.Leadership(ctx)
		return current.Leader != nil
	})
	return current, err
}

// randomFollower returns a random follower, and the leader.
func (f *injection) randomFollower(ctx context.Context) (follower, leader *Node, err error) {
	leader, err = f.awaitLeader(ctx)
	if err != nil {
		return nil, nil, err
	}
	rest := f.others(leader)
	return rest[f.chance.IntN(len(rest))], leader, nil
}

// awaitNewLeader waits until the other nodes report a leader other than old, and records that as
// evidence. After 20 s without one it returns without evidence and without an error.
func (f *injection) awaitNewLeader(ctx context.Context, old *Node) error {
	bound, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	began := time.Now()
	_ = await(bound, "a new leader", func() bool { // on a timeout there is no evidence
		current := f.leadershipOf(bound, f.others(old))
		if current.Leader == nil || current.Leader == old {
			return false
		}
		f.addEvidence("%v leads %v later", current, time.Since(began).Round(10*time.Millisecond))
		return true
	})
	return ctx.Err()
}

// kill kills nodes at once. They are started again when the fault ends.
func (f *injection) kill(ctx context.Context, nodes ...*Node) error {
	errs := make([]error, len(nodes))
	pids := make([]int, len(nodes))
	var killing sync.WaitGroup
	for i, n := range nodes {
		pids[i] = n.PID()
		killing.Go(func() { errs[i] = n.Kill(ctx) })
	}
	killing.Wait()
	for i, n := range nodes {
		if errs[i] == nil && pids[i] != 0 {
			f.addEvidence("%s, process %d, was killed", n.Name(), pids[i])
		}
	}
	return errors.Join(errs...)
}

// pause pauses a node until the fault ends.
func (f *injection) pause(n *Node) error {
	began := time.Now()
	if err := n.Pause(); err != nil {
		return err
	}
	f.onHeal(func(context.Context) error {
		if n.Paused() {
			f.addEvidence("%s stood still for %v", n.Name(), time.Since(began).Round(10*time.Millisecond))
		}
		return n.Resume()
	})
	return nil
}

// trackLinkFault takes the results of a call such as netns.Network.Cut. It returns their error, or
// arranges for the links to be healed when the fault ends. Calling heal does that earlier.
//
// The count of affected packets is evidence. what completes its sentence: "12 packets were stopped".
func (f *injection) trackLinkFault(what string, trouble *netns.Trouble, err error) (heal func(context.Context) error, _ error) {
	if err != nil {
		return nil, err
	}
	healed := false
	heal = func(ctx context.Context) error {
		if healed {
			return nil
		}
		healed = true
		packets, err := trouble.Packets(ctx)
		if packets > 0 {
			f.addEvidence("%d packets %s", packets, what)
		}
		return errors.Join(err, trouble.Heal(ctx))
	}
	f.onHeal(heal)
	return heal, nil
}

// callAny sends a request to one node after the other until one accepts it, in three
// rounds at most.
func (f *injection) callAny(ctx context.Context, method, path, body string, nodes ...*Node) (err error) {
	err = errors.New("no node was asked")
	for range 3 {
		for _, n := range nodes {
			bound, cancel := context.WithTimeout(ctx, 15*time.Second)
			_, err = n.Call(bound, method, path, body)
			cancel()
			if err == nil {
				return nil
			}
		}
	}
	return err
}

// replace removes n from the cluster and adds it again, empty and under a new id.
// Operators do the same with a node that has lost its disk.
func (f *injection) replace(ctx context.Context, n *Node) error {
	rest := f.others(n)
	old := n.Name()
	if err := n.Kill(ctx); err != nil {
		return err
	}
	err := f.callAny(ctx, http.MethodDelete, "/v1/cluster/nodes/"+old, "", rest...)
	if err != nil && statusOf(err) != http.StatusNotFound { // an earlier request may have removed it
		return fmt.Errorf("remove %s: %w", old, err)
	}
	if _, err := disk.Wipe(n.DataDir); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	n.replacements++
	id := fmt.Sprintf("%s.%d", n.ID, n.replacements)
	if err := errors.Join(n.Rename(id, rest[0].RaftAddr), n.Start()); err != nil {
		return err
	}
	body := fmt.Sprintf(`{"id":%q,"raft_addr":%q}`, id, n.RaftAddr)
	err = await(ctx, id+" to be added", func() bool {
		return f.callAny(ctx, http.MethodPost, "/v1/cluster/nodes", body, rest...) == nil
	})
	if err != nil {
		return err
	}
	// Until it votes there are only two voters, and the next fault may destroy the disk
	// of one.
	if err := await(ctx, id+" to vote", func() bool { return f.votes(ctx, id) }); err != nil {
		return err
	}
	f.addEvidence("%s was removed and came back as %s", old, id)
	return nil
}

// votes reports whether the leader lists a node as a voter.
func (f *injection) votes(ctx context.Context, id string) bool {
	leader, err := f.awaitLeader(ctx)
	if err != nil {
		return false
	}
	v, _ := leader.View(ctx)
	for _, listed := range v.Nodes {
		if listed.ID == id {
			return listed.Voter
		}
	}
	return false
}

// statusOf returns the HTTP status of a refused request, or 0.
func statusOf(err error) int {
	if refused, ok := errors.AsType[*node.Refusal](err); ok {
		return refused.Status
	}
	return 0
}
