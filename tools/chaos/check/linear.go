package check

import (
	"context"
	"fmt"
	"hash/maphash"
	"runtime"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/onced/onced/tools/chaos/history"
)

// checkLinearizable checks that the operations on each key have an order that explains all their
// responses. The library porcupine searches for an order that the model (model.go) allows. Keys are
// independent, so their searches run in parallel. A key whose search takes too long is counted as
// undecided, not as a finding.
//
// The operations come from the calls of clients, and from effects: the work that was seen to run
// under a claim. A call through a gateway can be two operations, the claim and its end.
func (ck *checker) checkLinearizable(ctx context.Context) {
	m := model{ck.Options}
	results := make([]porcupine.CheckResult, len(ck.keys))
	slots := make(chan struct{}, runtime.GOMAXPROCS(0)) // holds one value for each running search
	var wg sync.WaitGroup
	checked := 0
	for ; checked < len(ck.keys) && ctx.Err() == nil; checked++ {
		i, k := checked, ck.keys[checked]
		slots <- struct{}{}
		wg.Go(func() {
			results[i] = m.verdict(operations(k.calls, k.effects, ck.Options), ck.bounds())
			<-slots
		})
	}
	wg.Wait()
	ck.undecided += len(ck.keys) - checked
	for i, k := range ck.keys[:checked] {
		ck.examined[ruleLinearizable] += len(k.calls)
		switch results[i] {
		case porcupine.Unknown:
			ck.undecided++
		case porcupine.Illegal:
			ck.reportIllegal(m, k)
		}
	}
}

// reportIllegal reports a key whose responses no order of its operations explains.
func (ck *checker) reportIllegal(m model, k *keyHistory) {
	if ck.found[ruleLinearizable] >= maxFindings { // this one is only counted, so skip the slow shrink
		ck.found[ruleLinearizable]++
		return
	}
	ops := m.shrink(operations(k.calls, k.effects, ck.Options), ck.bounds())
	var calls []*history.Call
	for _, op := range ops {
		if !slices.Contains(calls, op.call) {
			calls = append(calls, op.call)
		}
	}
	var effects []*history.Effect
	for _, e := range k.effects {
		if slices.ContainsFunc(calls, func(c *history.Call) bool { return c.ID == e.Call }) {
			effects = append(effects, e)
		}
	}
	ck.addFinding(ruleLinearizable, k.key, fmt.Sprintf("no order of these %d operations explains their responses", len(ops)), calls, effects)
}

// bounds limit the search for an order of one key's operations.
type bounds struct {
	timeout time.Duration
	steps   int // steps of the model; 0: no limit
}

func (o Options) bounds() bounds { return bounds{o.KeyTimeout, o.KeySteps} }

// shortSearch bounds each search that verdict tries before the full one, in steps of the model.
const shortSearch = 2000

// verdict returns porcupine's result for one key, or Unknown if the search reached a limit.
//
// An outage leaves many operations that may take effect at any later time. After one wrong choice,
// porcupine tries all their orders, and 8 of them have 40,320. But hardly any has had an effect, and an
// order that needs none, one or two of them is also valid with the rest at its end. So those come first.
// Slow calls add operations without a response too (secondGrant), so the very first search has none of either kind.
func (m model) verdict(ops []*operation, limits bounds) porcupine.CheckResult {
	responded := slices.DeleteFunc(slices.Clone(ops), func(op *operation) bool { return op.result == noResponse })
	if len(responded) < len(ops) && m.search(responded, bounds{limits.timeout, shortSearch}) == porcupine.Ok {
		return porcupine.Ok
	}
	var certain, open []*operation
	for _, op := range ops {
		if op.result == noResponse && op.end == history.Never {
			open = append(open, op)
		} else {
			certain = append(certain, op)
		}
	}
	suffice := func(some ...*operation) bool {
		return len(some) < len(open) && m.search(slices.Concat(certain, some), bounds{limits.timeout, shortSearch}) == porcupine.Ok
	}
	if suffice() || slices.ContainsFunc(open, func(op *operation) bool { return suffice(op) }) {
		return porcupine.Ok
	}
	for i, first := range open {
		if slices.ContainsFunc(open[i+1:], func(second *operation) bool { return suffice(first, second) }) {
			return porcupine.Ok
		}
	}
	return m.search(ops, limits)
}

// search looks for an order of ops that explains their responses.
func (m model) search(ops []*operation, limits bounds) porcupine.CheckResult {
	all := make([]porcupine.Operation, len(ops))
	for i, op := range ops {
		all[i] = porcupine.Operation{ClientId: i, Input: op, Call: int64(op.begin), Return: int64(op.end)}
	}
	steps := 0 // no lock: porcupine uses one goroutine for each partition, and there is only one
	result := porcupine.CheckOperationsTimeout(m.porcupineModel(&steps, limits.steps), all, limits.timeout)
	if result == porcupine.Unknown {
		return result // that goroutine may still be running
	}
	if limits.steps > 0 && steps > limits.steps {
		return porcupine.Unknown
	}
	return result
}

// porcupineModel returns m in porcupine's form. Its state is a stateSet. The operation is the input,
// and contains its output.
//
// Porcupine has no limit on steps, so the model enforces one. It counts in *steps the groups of states
// before and after each operation, and allows nothing past maxSteps. That soon ends the search,
// with a result that the caller must ignore.
func (m model) porcupineModel(steps *int, maxSteps int) porcupine.Model {
	seed := maphash.MakeSeed()
	return porcupine.Model{
		Init: func() any { return setOf(state{}) },
		Step: func(in, op, _ any) (bool, any) {
			if maxSteps > 0 && *steps > maxSteps {
				return false, nil
			}
			before := in.(stateSet)
			after := m.step(before, op.(*operation))
			*steps += len(before) + len(after)
			return len(after) > 0, after
		},
		Equal: func(a, b any) bool { return a.(stateSet).equal(b.(stateSet)) },
		Hash:  func(set any) uint64 { return set.(stateSet).hash(seed) },
	}
}

// shrink returns a minimal illegal part of an illegal history, for the report. First it finds the
// shortest illegal prefix. Then it drops operations one by one, as long as the rest stays illegal.
//
// It drops only those that no other response can depend on. Dropping others could invent a bug: "claim,
// complete, replay" is legal, but without the complete, nothing explains the replay.
func (m model) shrink(ops []*operation, limits bounds) []*operation {
	illegal := func(ops []*operation) bool { return m.verdict(ops, limits) == porcupine.Illegal }
	ends := make([]history.Nano, 0, len(ops))
	for _, op := range ops {
		ends = append(ends, op.end)
	}
	slices.Sort(ends)
	ends = slices.Compact(ends)
	n := sort.Search(len(ends), func(i int) bool { return illegal(knownAt(ops, ends[i])) })
	if n < len(ends) {
		ops = knownAt(ops, ends[n])
	}
	for i, op := range slices.Backward(ops) {
		if !op.readOnly() && !pendingAtEnd(ops, i) {
			continue
		}
		if rest := slices.Delete(slices.Clone(ops), i, i+1); illegal(rest) {
			ops = rest
		}
	}
	return ops
}

// pendingAtEnd reports whether operation i has no response and began after all others had
// returned. No response can then show whether it took effect.
func pendingAtEnd(ops []*operation, i int) bool {
	return ops[i].result == noResponse && !slices.ContainsFunc(ops, func(op *operation) bool { return op != ops[i] && op.end > ops[i].begin })
}

// knownAt returns ops as they were known at a moment. Operations in flight count as having no response.
func knownAt(ops []*operation, at history.Nano) []*operation {
	var known []*operation
	for _, op := range ops {
		switch {
		case op.begin > at: // not begun
		case op.end > at && op.readOnly(): // without its response it shows nothing
		case op.end > at && op.result != noResponse:
			pending := *op
			pending.result, pending.end = noResponse, history.Never
			known = append(known, &pending)
		default:
			known = append(known, op)
		}
	}
	return known
}
