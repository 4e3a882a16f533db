package fsm

import (
	"fmt"
	"testing"

	"github.com/onced/onced/internal/limits"
)

func subject(name string, expired bool) *Subject {
	return &Subject{Id: fmt.Appendf(nil, "%-16s", name), Expired: expired}
}

// token makes a command come with the nth token of one subject.
func token(n int) change {
	return func(c *Command) {
		c.Namespace = fmt.Sprint("token", n)
		if c.Kind == Kind_CLAIM || c.Kind == Kind_CANCEL {
			c.Subject = subject("ann", false)
		}
	}
}

func withToken(n int, c *Command) *Command { token(n)(c); return c }

// recountEntries checks that every record that counts has its entries, and that there are no others.
func (r *rig) recountEntries() {
	r.Helper()
	t := &transaction{batch: r.store.Batch()}
	defer t.batch.Discard()
	stored, counted, found := 0, 0, 0
	for p := range r.store.Scan([]byte{tableSubject}, []byte{tableSubject + 1}) {
		e, _ := openAs[SubjectEntry](p)
		if e.Namespace != "" {
			stored++
		}
		if counted += int(e.Others); len(p.Key) > 1+SubjectSize && !limits.IsKey(string(p.Key[1+SubjectSize:])) {
			counted--
		}
	}
	for p := range r.store.Scan([]byte{tableRecord}, []byte{tableRecord + 1}) {
		rec, _ := openAs[Record](p)
		name := splitName(p.Key)
		for _, fingerprint := range rec.entries().fingerprints {
			if e, _ := t.findEntry(rec.Subject.Id, name.Key, fingerprint); e.namespace() == name.Namespace {
				found++
			} else if !rec.Expired(r.Meta().Time) {
				r.Errorf("the entry of %s in %s names %q", name.Key, name.Namespace, e.namespace())
			}
		}
	}
	if stored != found || counted != 0 {
		r.Errorf("%d entries are stored, %d lead to a record, and the counts of the others are off by %d", stored, found, counted)
	}
}

func TestARenewedTokenIsRefusedWhileTheRequestCounts(t *testing.T) {
	status := func(n int) []*Command { return []*Command{completeWith("k", 1, n)} }
	for name, c := range map[string]struct {
		expired bool
		then    []*Command
		counts  State // ABSENT if it does not
	}{
		"it runs":                        {false, nil, State_CLAIMED},
		"its outcome is unknown":         {false, []*Command{fail(1)}, State_UNKNOWN},
		"it may have run":                {false, []*Command{release(1, mayHaveRun)}, State_UNKNOWN},
		"a 402 after a lost attempt":     {false, []*Command{fail(1), claim("again"), completeWith("k", 2, 402)}, State_COMPLETED},
		"201":                            {false, status(201), State_COMPLETED},
		"200":                            {false, status(200), State_COMPLETED},
		"500":                            {false, status(500), State_COMPLETED},
		"201 for a token that's expired": {true, status(201), State_COMPLETED},
		"200 for a token that's expired": {true, status(200), State_ABSENT},
		"302 for a token that's expired": {true, status(302), State_ABSENT},
		"402":                            {false, status(402), State_ABSENT},
		"it is released":                 {false, []*Command{release(1)}, State_ABSENT},
		"it is forgotten":                {false, []*Command{completeWith("k", 1, 201), forget("F", 1)}, State_ABSENT},
	} {
		t.Run(name, func(t *testing.T) {
			r := newCallerRig(t)
			r.do(claim("A", token(1), func(first *Command) { first.Subject.Expired = c.expired }))
			for _, next := range c.then {
				r.do(withToken(1, next))
			}
			if c.counts == State_ABSENT {
				r.expect(cancel("C", token(3)), Code_OK)
				r.expect(claim("B", token(2)), Code_GRANTED)
				return
			}
			for _, next := range []*Command{claim("B", token(2)), cancel("C", token(2))} {
				got := r.expect(next, Code_CREDENTIAL_CHANGED).Record
				if got.GetState() != c.counts || got.SizeVT() != (&Record{State: c.counts, Released: name == "it may have run"}).SizeVT() {
					t.Errorf("the refusal shows %v, want only the state %v", got, c.counts)
				}
			}
			if rec, _ := r.Lookup("token2", "k"); rec != nil {
				t.Errorf("the refusal is recorded: %v", rec)
			}
		})
	}
}

func TestAForgedTokenOccupiesNoKeyAndDisplacesNoEntry(t *testing.T) {
	r := newCallerRig(t)
	r.expect(claim("forged", token(100), fingerprint("guess")), Code_GRANTED)
	r.expect(claim("A", token(1)), Code_GRANTED)
	for n := 101; n < 200; n++ {
		r.do(claim("forged", token(n), fingerprint(fmt.Sprint(n))))
	}
	r.do(release(1, token(100))) // the first entry is free now
	r.expect(claim("B", token(2)), Code_CREDENTIAL_CHANGED)
	r.expect(cancel("C", token(2)), Code_CREDENTIAL_CHANGED)
	r.expect(cancel("C", token(1)), Code_IN_FLIGHT)
	r.expect(claim("other subject", token(3), func(c *Command) { c.Subject = subject("bob", false) }), Code_GRANTED)
	r.at(1000).do(expire(1000))
	r.at(11_000).expect(expire(1000), Code_OK)
	for p := range r.store.Scan([]byte{tableSubject}, []byte{tableSubject + 1}) {
		t.Errorf("%q has outlived its record", p.Key)
	}
}

func TestAnExpiredRecordLeavesItsEntryToTheNext(t *testing.T) {
	r := newCallerRig(t)
	r.apply(claim("A", token(1)), withToken(1, completeWith("k", 1, 201)))
	r.at(10_000).expect(claim("B", token(2)), Code_GRANTED)
	r.expect(expire(10), Code_OK) // which removes the record of token 1
	r.expect(claim("C", token(3)), Code_CREDENTIAL_CHANGED)
}

func TestEveryGrantChecksTheSubject(t *testing.T) {
	r := newCallerRig(t)
	r.apply(buy("a", token(1)), buy("k", token(1))) // k is refused as a duplicate
	r.expect(claim("B", token(2)), Code_GRANTED)
	r.expect(buy("k", token(1), allowing("a")), Code_CREDENTIAL_CHANGED)

	r = newCallerRig(t)
	r.apply(claim("A", token(1)), release(1, token(1), mayHaveRun), claim("B", token(2), fingerprint("other")))
	r.expect(claim("C", token(1), fingerprint("other")), Code_CREDENTIAL_CHANGED)
	r.expect(claim("D", token(1), fingerprint("third")), Code_GRANTED)
	r.expect(claim("E", token(3)), Code_CREDENTIAL_CHANGED) // the first request of token 1 still may have run
}

func TestCallersThatTheServiceTellsApartShareASubject(t *testing.T) {
	r := newRig(t)
	r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: DeleteLevel})
	caller := func(name string) change { return func(c *Command) { c.Subject.Caller = []byte(name) } }
	r.expect(claim("A", token(1), caller("one")), Code_GRANTED)
	r.expect(claim("B", token(2), caller("one")), Code_CREDENTIAL_CHANGED)
	r.expect(claim("C", token(3), caller("two")), Code_GRANTED)
	r.expect(claim("D", token(4)), Code_CREDENTIAL_CHANGED) // from a gateway without caller-url
	r.expect(cancel("E", token(5), caller("three")), Code_OK)
}
