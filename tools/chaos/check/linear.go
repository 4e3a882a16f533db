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

// linearizable checks, for each key, that its operations can be put in an order that explains all
// answers: porcupine searches for one that the model allows. Keys are independent, so each is a
// search of its own. A key whose search takes too long is counted as undecided, not as a finding.
func (j *judgement) linearizable(ctx context.Context) {
	m := model{j.Margin}
	results := make([]porcupine.CheckResult, len(j.keys))
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	var wg sync.WaitGroup
	checked := 0
	for ; checked < len(j.keys) && ctx.Err() == nil; checked++ {
		i, k := checked, j.keys[checked]
		slots <- struct{}{}
		wg.Go(func() {
			results[i] = m.verdict(operations(k.calls, k.effects, j.Options), j.bounds())
			<-slots
		})
	}
	wg.Wait()
	j.undecided += len(j.keys) - checked
	for i, k := range j.keys[:checked] {
		j.examined[ruleLinearizable] += len(k.calls)
		switch results[i] {
		case porcupine.Unknown:
			j.undecided++
		case porcupine.Illegal:
			j.reportIllegal(m, k)
		}
	}
}

// reportIllegal reports a key whose answers no order of its operations explains.
func (j *judgement) reportIllegal(m model, k *keyHistory) {
	if j.found[ruleLinearizable] >= maxFindings {
		j.found[ruleLinearizable]++
		return
	}
	ops := m.shrink(operations(k.calls, k.effects, j.Options), j.bounds())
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
	j.addFinding(ruleLinearizable, k.key, fmt.Sprintf("no order of these %d operations explains their answers", len(ops)), calls, effects)
}

// bounds limit the search for an order of one key's operations.
type bounds struct {
	timeout time.Duration
	steps   int // steps and comparisons of the model; 0: no limit
}

func (o Options) bounds() bounds { return bounds{o.KeyTimeout, o.KeySteps} }

// verdict returns porcupine's result for one key, or Unknown if the search reached a
// limit.
func (m model) verdict(ops []*operation, b bounds) porcupine.CheckResult {
	all := make([]porcupine.Operation, len(ops))
	for i, op := range ops {
		all[i] = porcupine.Operation{ClientId: i, Input: op, Call: int64(op.begin), Return: int64(op.end)}
	}
	steps := 0 // no lock: porcupine uses one goroutine for each partition, and there is only one
	result := porcupine.CheckOperationsTimeout(m.porcupineModel(&steps, b.steps), all, b.timeout)
	if result == porcupine.Unknown {
		return result // that goroutine may still be running
	}
	if b.steps > 0 && steps > b.steps {
		return porcupine.Unknown
	}
	return result
}

// porcupineModel returns m in porcupine's form. The operation is the input, and contains its
// output.
//
// Porcupine cannot limit its steps, so the model counts them in *steps. It also counts comparisons,
// which grow with the square of the possible states. After maxSteps it allows no step and calls all
// states equal. That soon ends the search, whose result the caller must then ignore.
func (m model) porcupineModel(steps *int, maxSteps int) porcupine.Model {
	spent := func() bool { *steps++; return maxSteps > 0 && *steps > maxSteps }
	seed := maphash.MakeSeed()
	nondeterministic := porcupine.NondeterministicModel{
		Init: func() []any { return []any{state{}} },
		Step: func(s, in, _ any) []any {
			if spent() {
				return nil
			}
			states := m.step(s.(state), in.(*operation))
			next := make([]any, len(states))
			for i := range states {
				next[i] = states[i]
			}
			return next
		},
		Equal: func(a, b any) bool { return spent() || a.(state) == b.(state) },
		Hash:  func(s any) uint64 { return maphash.Comparable(seed, s.(state)) },
	}
	return nondeterministic.ToModel()
}

// shrink returns a minimal illegal part of an illegal history. First it finds the
// shortest illegal prefix, in which operations that have not returned count as
// unanswered. Then it leaves out all read-only operations that are not needed. The other
// ones must stay: without them, a legal history may become illegal.
func (m model) shrink(ops []*operation, b bounds) []*operation {
	illegal := func(ops []*operation) bool { return m.verdict(ops, b) == porcupine.Illegal }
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
	for i := len(ops) - 1; i >= 0; i-- {
		if !ops[i].readOnly() && !unansweredAtEnd(ops, i) {
			continue
		}
		if rest := slices.Delete(slices.Clone(ops), i, i+1); illegal(rest) {
			ops = rest
		}
	}
	return ops
}

// unansweredAtEnd reports whether operation i is unanswered and began after all others had
// returned. No answer can then show whether it took effect.
func unansweredAtEnd(ops []*operation, i int) bool {
	return ops[i].result == unanswered && !slices.ContainsFunc(ops, func(op *operation) bool { return op != ops[i] && op.end > ops[i].begin })
}

// knownAt returns what was known of ops at a moment.
func knownAt(ops []*operation, at history.Nano) []*operation {
	var known []*operation
	for _, op := range ops {
		switch {
		case op.begin > at:
		case op.end > at && op.readOnly():
		case op.end > at && op.result != unanswered:
			open := *op
			open.result, open.end = unanswered, history.Never
			known = append(known, &open)
		default:
			known = append(known, op)
		}
	}
	return known
}
