// Package check decides whether a history is valid. It compares the calls on each key with a model of what
// onced promises (model.go, linear.go), and the whole history with rules that name what went
// wrong (rules.go).
//
// It uses nothing but the history, and knows nothing of the implementation.
//
// A history has calls, the requests of clients with their responses, and effects, the work that was
// done under a claim. A call may name a purchase: what it buys. onced refuses it if another key has
// made the same purchase.
package check

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// Options bound the check. Zero fields take their defaults.
type Options struct {
	// Margin is how far the clocks of a majority may differ, and so how much earlier than promised
	// a record or a lease may expire. Default 200 ms.
	Margin history.Nano
	// KeyTimeout bounds the search on one key, for an order of its calls that the model allows.
	// Default 20 s.
	KeyTimeout time.Duration
	// KeySteps also bounds that search, by the steps of the model. The verdict then depends on the
	// history alone, not on the speed of the machine. Default: no bound.
	KeySteps int
	// MinCalls is how many calls must get a response for a verdict of valid. Default 500.
	MinCalls int

	clockSteps []*history.ClockStep // those of the history; set by History
}

func (o Options) withDefaults() Options {
	o.Margin = cmp.Or(o.Margin, history.Span(200*time.Millisecond))
	o.KeyTimeout = cmp.Or(o.KeyTimeout, 20*time.Second)
	o.MinCalls = cmp.Or(o.MinCalls, 500)
	return o
}

// Outcome is the verdict on a history.
type Outcome string

// Inconclusive means that nothing wrong was found, but too little was seen to call the
// history valid.
const (
	Valid        Outcome = "valid"
	Invalid      Outcome = "INVALID"
	Inconclusive Outcome = "inconclusive"
)

// maxFindings is how many findings of each rule are kept. All are counted.
const maxFindings = 20

// Finding is one violation, with a minimal part of the history that shows it.
type Finding struct {
	Rule    string
	Key     history.Key // zero if it is about no single key
	What    string
	Calls   []*history.Call
	Effects []*history.Effect
}

// Rule is one rule and how often it was applied.
type Rule struct {
	Name, Says string // Says is the rule as a sentence
	// Examined is how many calls, effects, fences or hashes the rule was applied to. With 0 it proves
	// nothing.
	Examined int
	Found    int
}

// Verdict is the result of checking a history.
type Verdict struct {
	Outcome  Outcome
	Reasons  []string // why it is inconclusive
	Findings []Finding
	Rules    []Rule
	// Keys is how many keys were checked one by one. Those with purchases or cancellations are not
	// counted here, but their calls are in Calls.
	Keys int
	// Undecided is the number of keys whose search was given up.
	Undecided int
	Calls     Counts
	Expired   Expiries
	Library   LibraryCalls
	// Partitioned is zero unless a fault says when its node was partitioned.
	Partitioned PartitionedKeys
	// ClockSteps are the steps of the machine's clock, which the verdict allows for.
	ClockSteps []*history.ClockStep
	// Availability says how long the clients had no success.
	Availability Availability
	Took         time.Duration
}

// Counts are the calls by their outcome.
type Counts struct {
	All, WithResponse, WithoutResponse int
	// Unsent are the calls without a response of which nothing was sent.
	Unsent int
	// Unavailable got the problem unavailable.
	Unavailable int
}

// checker collects a Verdict.
type checker struct {
	Options   // Margin, KeyTimeout, KeySteps and MinCalls
	h         *history.History
	keys      []*keyHistory
	byID      map[uint64]*history.Call
	examined  map[string]int // by rule
	found     map[string]int // by rule; also counts findings that are not kept
	findings  []Finding
	expired   Expiries
	undecided int // keys whose search was given up

	partitioned        PartitionedKeys
	untestedPartitions int // those whose node was sent no new key
}

// History checks a history. If ctx ends first, the verdict is inconclusive.
func History(ctx context.Context, h *history.History, o Options) *Verdict {
	began := time.Now()
	o.clockSteps = h.ClockSteps
	ck := &checker{
		Options: o.withDefaults(), h: h, keys: byKey(h), byID: map[uint64]*history.Call{},
		examined: map[string]int{}, found: map[string]int{},
	}
	for _, c := range h.Calls {
		ck.byID[c.ID] = c
	}
	// Each check adds its findings to j. The first two see all keys.
	ck.checkOneRun() // no grant and no request did the work twice
	for _, k := range ck.keys {
		ck.checkBlockOnce(k) // a key ran again only if it had expired, or was allowed to
	}
	// The model and the rules for single keys cannot check a purchase, since other keys decide
	// whether it is refused. So they skip keys with purchases, and keys that a client tried to cancel.
	// checkPurchases and checkCancellations check those from ck.h, the whole history. From here on,
	// ck.keys has only the other keys.
	ck.keys = slices.DeleteFunc(ck.keys, func(k *keyHistory) bool {
		return slices.ContainsFunc(k.calls, func(c *history.Call) bool { return c.Purchase != "" || c.Kind == history.Cancel })
	})
	ck.checkQuorum()
	ck.checkPurchases()
	ck.checkCancellations()
	for _, k := range ck.keys {
		ck.checkSameBytes(k)
		ck.checkNotEarly(k)
		ck.checkStaysExpired(k)
		ck.checkNotLost(k)
		ck.checkLocalReads(k)
	}
	ck.checkFences()
	ck.checkNamespaces()
	ck.checkResources()
	ck.checkBatches()
	ck.checkLibrary()
	ck.checkHashes()
	ck.checkLinearizable(ctx)
	v := &Verdict{Findings: ck.findings, Keys: len(ck.keys), Undecided: ck.undecided, Expired: ck.expired, Partitioned: ck.partitioned, Library: libraryCalls(h), Availability: availability(h)}
	v.ClockSteps = h.ClockSteps
	for _, r := range allRules {
		v.Rules = append(v.Rules, Rule{r.name, r.says, ck.examined[r.name], ck.found[r.name]})
	}
	for _, c := range h.Calls {
		v.Calls.count(c)
	}
	v.Reasons = ck.doubts(ctx, v)
	switch {
	case len(v.Findings) > 0:
		v.Outcome = Invalid
	case len(v.Reasons) > 0:
		v.Outcome = Inconclusive
	default:
		v.Outcome = Valid
	}
	v.Took = time.Since(began)
	return v
}

// keyHistory is the part of the history that concerns one key.
type keyHistory struct {
	key     history.Key
	calls   []*history.Call
	effects []*history.Effect
}

// byKey splits h by key, without the calls about the late field and those of followers. The calls and effects of each key are ordered by their begin.
func byKey(h *history.History) []*keyHistory {
	index := map[history.Key]*keyHistory{}
	var all []*keyHistory
	historyOf := func(k history.Key) *keyHistory {
		if index[k] == nil {
			index[k] = &keyHistory{key: k}
			all = append(all, index[k])
		}
		return index[k]
	}
	for _, c := range h.Calls {
		if !c.AboutField() && c.Kind != history.Follow {
			k := historyOf(c.Of())
			k.calls = append(k.calls, c)
		}
	}
	for _, e := range h.Effects {
		k := historyOf(e.Of())
		k.effects = append(k.effects, e)
	}
	for _, k := range all {
		slices.SortStableFunc(k.calls, func(a, b *history.Call) int { return cmp.Compare(a.Begin, b.Begin) })
		slices.SortStableFunc(k.effects, func(a, b *history.Effect) int { return cmp.Compare(a.Begin, b.Begin) })
	}
	slices.SortFunc(all, func(a, b *keyHistory) int {
		return cmp.Or(cmp.Compare(a.key.Namespace, b.key.Namespace), cmp.Compare(a.key.Key, b.key.Key))
	})
	return all
}

func (n *Counts) count(c *history.Call) {
	n.All++
	switch {
	case c.Response == nil:
		n.WithoutResponse++
		if c.Failure == Unsent {
			n.Unsent++
		}
	case c.Is("unavailable"):
		n.Unavailable++
		n.WithResponse++
	default:
		n.WithResponse++
	}
}

func (ck *checker) addFinding(rule string, key history.Key, what string, calls []*history.Call, effects []*history.Effect) {
	ck.found[rule]++
	if ck.found[rule] > maxFindings {
		return
	}
	ck.findings = append(ck.findings, Finding{rule, key, what, calls, effects})
}

// doubts returns the reasons why a history without a finding is only inconclusive.
func (ck *checker) doubts(ctx context.Context, v *Verdict) (why []string) {
	doubt := func(format string, args ...any) { why = append(why, fmt.Sprintf(format, args...)) }
	switch {
	case ck.h.Cut:
		doubt("the history is unfinished: its last line is cut off, and was left out")
	case ck.h.End == nil:
		doubt("the history is unfinished")
	default:
		why = append(why, ck.h.End.Failures...)
	}
	if v.Calls.WithResponse < ck.MinCalls {
		doubt("only %d calls got a response, fewer than %d", v.Calls.WithResponse, ck.MinCalls)
	}
	if ctx.Err() != nil {
		doubt("the check was broken off")
	}
	if ck.undecided > 0 {
		doubt("the check of %d keys took too long", ck.undecided)
	}
	if ck.stepsExcuseAllRetries() {
		doubt("the clock's steps may have expired every key before its retries: run the test on a machine with a steady clock")
	}
	if ck.h.Run.TestsExpiry && ck.expired.AcrossLeaders == 0 {
		doubt("no key was seen to expire across a change of leader")
	}
	if slices.ContainsFunc(ck.h.Calls, (*history.Call).AboutField) && !slices.ContainsFunc(ck.h.Calls, isFinalList) {
		doubt("the unique field %s was not complete at the end", history.LateField)
	}
	if slices.ContainsFunc(ck.h.Calls, isPage) && !slices.ContainsFunc(ck.h.Calls, isLastPage) {
		doubt("no follower has reached the last resource")
	}
	if ck.untestedPartitions > 0 {
		doubt("a partitioned leader was sent no new key")
	}
	for _, kind := range ck.h.Run.Faults {
		hadEffect := slices.ContainsFunc(ck.h.Faults, func(f *history.Fault) bool {
			return f.Evidence != "" && slices.Contains(strings.Split(f.Kind, "+"), kind) // "a+b": two faults at once
		})
		if !hadEffect {
			doubt("nothing shows that the fault %s had an effect", kind)
		}
	}
	for _, node := range ck.h.Run.Nodes {
		if c := lastCall(ck.h.Calls, node); c == nil {
			doubt("nothing was read back from %s", node)
		} else if c.Response == nil || c.Response.Status >= 500 {
			doubt("the last call to %s failed", node)
		}
	}
	if !ck.statesComparable() {
		doubt("the nodes were never seen at the same log index, so their state could not be compared")
	}
	return why
}

// lastCall returns the last call to a node during the read-back, which follows the load.
func lastCall(calls []*history.Call, node string) (last *history.Call) {
	for _, c := range calls {
		if c.Final && c.Node == node && (last == nil || c.Begin > last.Begin) {
			last = c
		}
	}
	return last
}
