package fsm

import "testing"

// newCallerRig returns a rig whose cluster has CallerLevel.
func newCallerRig(t testing.TB) *rig {
	r := newRig(t)
	r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: CallerLevel})
	return r
}

func mayHaveRun(c *Command) { c.MayHaveRun = true }

// expect applies c, and fails unless its outcome has this code.
func (r *rig) expect(c *Command, want Code) *Outcome {
	r.Helper()
	o := r.do(c)
	if o.Code != want {
		r.Errorf("%v in %s at %d: got %s, want %v", c.Kind, c.Namespace, r.now-start, brief(o), want)
	}
	r.recount()
	return o
}

func TestAKeyThatMayHaveRunKeepsItsRecord(t *testing.T) {
	again := func(changes ...change) *Command { return claim("again", append(changes, sameAs("p", 5000, true))...) }
	for name, later := range map[string][]*Command{
		"the attempt is released after its lease has expired": {release(1)},
		"the next attempt is released":                        {again(), release(2)},
		"the next grant is not delivered":                     {again(), release(2, ifUndelivered)},
		"the attempt reported that it does not know":          {fail(1), again(), release(2)},
		"the next attempt has another policy":                 {again(block), release(2)},
		"the service says that the next attempt did nothing":  {again(block), fail(2), release(2), release(2)},
	} {
		t.Run(name, func(t *testing.T) {
			r := newCallerRig(t)
			r.do(buy("k")) // its holder charges, and dies
			r.at(1500).apply(later...)
			r.expect(cancel("C"), Code_OUTCOME_UNKNOWN)
			r.expect(buy("second"), Code_SAME_REQUEST)
			if blocked := r.Meta().Blocked; blocked != 0 {
				t.Errorf("%d keys are blocked", blocked)
			}
			if o := r.expect(claim("last", block, sameAs("p", 5000, true)), Code_GRANTED); !o.Record.MayHaveRun() {
				t.Errorf("the next grant lacks MaybeRan: %s", brief(o))
			}
		})
	}
}

func TestOnlyTheTTLAndOperatorsClearMaybeRan(t *testing.T) {
	for name, clear := range map[string]func(*rig){
		"ttl":     func(r *rig) { r.at(10_000) },
		"resolve": func(r *rig) { r.expect(resolve("R", 1, retrying), Code_OK) },
		"forget":  func(r *rig) { r.expect(forget("F", 1), Code_OK) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newCallerRig(t)
			r.apply(claim("A"), release(1, mayHaveRun))
			r.expect(complete(1, "late"), Code_STALE_FENCE)
			r.expect(cancel("C"), Code_OUTCOME_UNKNOWN)
			clear(r)
			r.expect(cancel("D"), Code_OK)
		})
	}
}

func TestAnAttemptThatDidNothingLeavesNoRecord(t *testing.T) {
	r := newCallerRig(t)
	r.apply(claim("A"), release(1))
	r.do(claim("B"))
	r.at(1500).do(release(2, ifUndelivered))
	r.apply(claim("C", block), fail(3), release(3))
	r.expect(cancel("D"), Code_OK)
}

func TestAReleasedKeyIsFreeForAnotherRequest(t *testing.T) {
	r := newCallerRig(t)
	r.apply(claim("A"), release(1, mayHaveRun))
	r.expect(claim("B", fingerprint("other")), Code_GRANTED)
	r.do(release(2))
	r.expect(claim("C", fingerprint("third"), sameAs("p", 5000, true)), Code_KEY_REUSED)
	r.expect(cancel("D"), Code_OUTCOME_UNKNOWN)
}

// Nodes of release 0.3.0 apply the same entries.
func TestThereIsNoMaybeRanBelowCallerLevel(t *testing.T) {
	r := newRig(t)
	r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: CallerLevel - 1})
	r.apply(claim("A"), claim("A", key("k2")))
	r.at(1500).apply(claim("B"), claim("B", key("k2")), release(3))
	if rec := r.lookup("k"); rec != nil || r.lookup("k2").MaybeRan {
		t.Errorf("the records are %v and %v", rec, r.lookup("k2"))
	}
	r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: CallerLevel})
	r.do(on("k2", release(4)))
	r.expect(cancel("C", key("k2")), Code_OUTCOME_UNKNOWN)
}

func TestACancellationDoubtsAfterARestore(t *testing.T) {
	const hour = 60 * 60 * 1000
	r := newCallerRig(t)
	r.apply(buy("a", ttl(hour)), buy("refused", ttl(hour)), cancel("C", key("cancelled"), ttl(hour)))
	before := r.Meta().Fence
	if err := r.Reseat(); err != nil {
		t.Fatal(err)
	}
	r.do(bindCommand())
	if at := r.Meta().RestoredAt() - start; at < 0 || at > 1000 {
		t.Errorf("it was restored at %d", at)
	}
	r.expect(cancel("C", key("cancelled")), Code_OK)
	r.expect(cancel("C", key("refused")), Code_OUTCOME_UNKNOWN)
	fence := r.expect(cancel("C"), Code_OUTCOME_UNKNOWN).RestoredFence
	if rec := r.lookup("k"); rec != nil {
		t.Errorf("the doubt was recorded: %v", rec)
	}
	r.expect(cancel("C", fenced(before)), Code_OUTCOME_UNKNOWN)
	r.expect(cancel("C", fenced(fence+1)), Code_OUTCOME_UNKNOWN)
	r.expect(claim("N", key("new")), Code_GRANTED)
	r.expect(cancel("C", fenced(fence)), Code_OK)

	r.at(24*hour).expect(cancel("C", key("late")), Code_OUTCOME_UNKNOWN)
	r.at(25*hour).expect(cancel("C", key("late"), ttl(48*hour)), Code_OUTCOME_UNKNOWN)
	r.expect(cancel("C", key("late")), Code_OK)
}

// A 429 is only recorded for a service that sends it after it has charged.
func TestARecordedRequestToRetryIsAPurchase(t *testing.T) {
	r := newCallerRig(t)
	r.apply(buy("a"), completeWith("a", 1, 429))
	r.expect(buy("b"), Code_SAME_REQUEST)
}
