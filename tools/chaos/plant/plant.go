// Package plant changes a valid history as if the service had a bug, to show that the checks find
// it. For example, it changes one byte of a replayed response. The rule same-bytes must fail then.
// faults.go lists the bugs.
package plant

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// Fault is a bug that can be planted.
type Fault struct {
	Name string // what the service does wrong
	Rule string // the rule that must find it
	// plant changes the history. It returns false if that has no suitable place.
	plant func(*planter) bool
}

// In returns a copy of h with the bug in it, or false if h has no suitable place.
func (f Fault) In(h *history.History) (*history.History, bool, error) {
	var file bytes.Buffer
	if err := history.Write(&file, h); err != nil {
		return nil, false, err
	}
	copied, err := history.Read(&file)
	if err != nil {
		return nil, false, fmt.Errorf("copy history: %w", err)
	}
	return copied, f.plant(newPlanter(copied)), nil
}

// planter finds places for bugs in a history.
type planter struct {
	*history.History
	keys []*keyHistory // those that may be changed
}

// keyHistory is the history of one key that may be changed: all its calls have a definite response,
// and no operator resolved or forgot it. Keys that are compared with others, to find the same
// purchase under a new key, are left out too: other rules check them. So are keys that a step of the
// clock may have expired, as the step would excuse the bug, and those whose resources expire or replace others.
type keyHistory struct {
	calls   []*history.Call
	effects []*history.Effect
}

// margin is 300 ms, in nanoseconds: more than any two clocks differ.
const margin = 300_000_000

func newPlanter(h *history.History) *planter {
	p := &planter{History: h}
	index, unfit := map[history.Key]*keyHistory{}, map[history.Key]bool{}
	for _, c := range h.Calls {
		k := index[c.Of()]
		if k == nil {
			k = new(keyHistory)
			index[c.Of()] = k
			p.keys = append(p.keys, k)
		}
		k.calls = append(k.calls, c)
		if c.Ambiguous() || c.Kind == history.Forget || c.Kind == history.Resolve || c.Purchase != "" || c.ExpiresIn > 0 || c.Replaces != "" {
			unfit[c.Of()] = true
		}
	}
	for _, e := range h.Effects {
		if k := index[e.Of()]; k != nil {
			k.effects = append(k.effects, e)
		}
	}
	p.keys = slices.DeleteFunc(p.keys, func(k *keyHistory) bool { return unfit[k.calls[0].Of()] || p.stepsMayExpire(k) })
	for _, k := range p.keys {
		slices.SortStableFunc(k.calls, func(a, b *history.Call) int { return cmp.Compare(a.Begin, b.Begin) })
	}
	return p
}

// stepsMayExpire reports whether a call of k ended so late in a TTL or a lease that the clock's steps, added up,
// may have ended that first. With a TTL of 2 s, a call after 1 s has 1 s left. Steps of 0.5 s in all leave it
// more than the margin, and steps of 0.9 s do not.
func (p *planter) stepsMayExpire(k *keyHistory) bool {
	for _, first := range k.calls {
		for _, c := range k.calls {
			var ahead history.Nano
			for _, s := range p.ClockSteps {
				if s.Shortens(first.Begin) && s.Begin < c.End+margin {
					ahead += s.By
				}
			}
			for _, length := range []history.Nano{first.TTL, first.Lease, first.Lease + first.TTL} {
				if left := first.Begin + length - c.End; ahead > 0 && left > 0 && left <= min(length, margin+ahead) {
					return true
				}
			}
		}
	}
	return false
}

// changeFirstFit calls plant with the first call with a response that fits, and reports whether there is one.
func (p *planter) changeFirstFit(fits func(*keyHistory, *history.Call) bool, plant func(*keyHistory, *history.Call)) bool {
	for _, k := range p.keys {
		for _, c := range k.calls {
			if c.Response != nil && fits(k, c) {
				plant(k, c)
				return true
			}
		}
	}
	return false
}

// mustReplay reports whether c replayed an earlier response that cannot have expired. So any other
// response to c is a bug. The TTL is counted from the key's first call, the earliest that it can begin.
func mustReplay(k *keyHistory, c *history.Call) bool {
	mayHaveExpired := c.End+margin >= k.calls[0].Begin+c.TTL
	if c.Response.Digest == "" || mayHaveExpired {
		return false
	}
	return slices.ContainsFunc(k.calls, func(x *history.Call) bool {
		// x must show that the response was recorded before c began. The call that ran the request
		// through a gateway does not: a gateway also passes on responses after which it releases the key.
		showsRecord := x.Response != nil && !ranAtGateway(x)
		return x != c && showsRecord && x.Response.Digest == c.Response.Digest && x.End < c.Begin
	})
}

func (p *planter) highestFence() (fence uint64) {
	for _, c := range p.Calls {
		if c.Response != nil {
			fence = max(fence, c.Response.Fence)
		}
	}
	return fence
}

func (p *planter) call(id uint64) *history.Call {
	i := slices.IndexFunc(p.Calls, func(c *history.Call) bool { return c.ID == id })
	return p.Calls[i]
}

func (p *planter) hasEffect(c *history.Call) bool {
	return slices.ContainsFunc(p.Effects, func(e *history.Effect) bool { return e.Call == c.ID })
}
