package fsm

import (
	"fmt"
	"strings"
	"testing"
)

func TestAnOperatorSuppliesWhatAnOutcomeCheckLacks(t *testing.T) {
	ask := func(settles bool, name, value string, changes ...change) *Command {
		c := note(1, "")
		c.Origin = &Origin{Route: "/ignored", Settles: settles, Repeat: []*Header{{Name: name, Value: value}}}
		for _, change := range changes {
			change(c)
		}
		return c
	}
	r := newCallerRig(t)
	wants := func(want string) {
		t.Helper()
		origin := r.lookup("k").Origin
		got := fmt.Sprint(origin.Route, " ", origin.Settles)
		for _, h := range origin.Repeat {
			got += " " + h.Name + "=" + h.Value
		}
		if got != want {
			t.Errorf("the origin is %s, want %s", got, want)
		}
	}
	r.expect(claim("A", block, surface(Surface_SURFACE_GATEWAY), level(CallerLevel), func(c *Command) { c.Origin = &Origin{Route: "/pay"} }), Code_GRANTED)
	r.expect(ask(true, "Host", "a"), Code_OK) // as release 0.4.0 applies it
	wants("/pay false")
	r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: PaymentLevel})
	r.expect(ask(true, "Host", "a"), Code_IN_FLIGHT)
	r.at(1000).expect(ask(false, "Host", "a"), Code_REFUSED)
	r.expect(ask(true, "Host", strings.Repeat("a", MaxRepeatedValue+1)), Code_REFUSED)
	r.expect(ask(true, "Host", "a", fenced(2)), Code_STALE_FENCE)
	wants("/pay false")
	if !r.expect(ask(true, "Host", "a"), Code_OK).Record.CheckWasRequested() || r.expect(note(1, "pending"), Code_OK).Record.CheckWasRequested() {
		t.Error("the record does not say whether the check is still to come")
	}
	r.expect(ask(false, "X-Tenant", "7"), Code_OK)
	r.expect(ask(false, "Host", "b"), Code_REFUSED)
	wants("/pay true Host=a X-Tenant=7")
	r.expect(ask(false, "Host", "b", forced), Code_OK)
	wants("/pay true Host=b X-Tenant=7")
	r.expect(complete(1, "paid"), Code_OK)
	r.expect(ask(true, "Host", "b"), Code_STALE_FENCE)
	r.expect(claim("B", key("own"), block), Code_GRANTED)
	r.at(5000).expect(ask(true, "Host", "b", key("own"), fenced(2)), Code_REFUSED) // of the Key API
	r.recount()
	if got := ask(true, "Host", "a").NeededLevel(); got != OldestLevel {
		t.Errorf("it is sent at level %d", got)
	}
}

func TestACheckLeavesARequestThatCameAfterItsStart(t *testing.T) {
	r := newRigAt(t, DeleteLevel)
	r.apply(claim("A", block, surface(Surface_SURFACE_GATEWAY), level(DeleteLevel), func(c *Command) { c.Origin = charge }), fail(1))
	ask := note(1, "")
	ask.Origin = &Origin{}
	report := func(seen *Record) (stillRequested bool) {
		c := seen.NoteOfCheck("pending")
		c.RequestId, c.Namespace, c.Key, c.Fence = requestID("check"), "ns", "k", 1
		return r.expect(c, Code_OK).Record.CheckWasRequested()
	}
	for at := range int64(2) { // the second request comes during the check for the first
		seen := r.lookup("k")
		if r.at(at + 1).do(ask); !report(seen) {
			t.Errorf("request %d is overwritten by a check that began before it", at+1)
		}
	}
	if report(r.lookup("k")) {
		t.Error("the request outlasts its own check")
	}
}
