package lossy

import (
	"net/http"
	"os"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// This client costs the most: its keys have the greatest length, and it makes a new one for each retry.
func TestAMillionCreatesFitInto200MiB(t *testing.T) {
	const million, restOfTheProcess = 1_000_000, 80 << 20
	tally, pad, order := NewTally(Plan{}), strings.Repeat("x", 248), 0
	for i := range million {
		n := strconv.Itoa(million + i)
		c := newCreate("default", "", pad+n, strconv.Itoa(order))
		tally.sent(c)
		if tally.responded(c, http.StatusCreated, pad[:29]+n) == nil {
			order++
		} else {
			tally.missed(c, false)
		}
	}
	runtime.GC()
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	peak := memory.HeapAlloc*(100+GCPercent)/100 + restOfTheProcess
	t.Logf("%d MiB are live, so the process needs %d MiB", memory.HeapAlloc>>20, peak>>20)
	if s := tally.Summary(false); peak > 200<<20 || s.By[NewKey].Count != million/10+1 {
		t.Errorf("want up to 200 MiB and a new key for every loss, got %d new keys", s.By[NewKey].Count)
	}
}

func TestARequestFromBeforeALossIsNoReactionToIt(t *testing.T) {
	tally := NewTally(Plan{})
	lost, equal, reused := newCreate("default", "", "a", "1"), newCreate("default", "", "b", "1"), newCreate("default", "", "a", "2")
	for _, c := range []*create{lost, equal, reused} {
		tally.sent(c)
	}
	_ = tally.responded(lost, http.StatusCreated, "r1")
	_ = tally.responded(equal, http.StatusCreated, "r2") // lost too
	_ = tally.responded(reused, http.StatusUnprocessableEntity, "")
	if s := tally.Summary(true); s.By[Undecided].Count != 2 {
		t.Errorf("got %+v", s)
	}
}

func TestANewKeyIsNoticedIfAFaultTakesItsFirstResponse(t *testing.T) {
	tally := NewTally(Plan{})
	tally.gets("a", "1", http.StatusCreated) // lost
	tally.missed(tally.arrives("b", "1"), false)
	tally.gets("b", "1", http.StatusCreated) // lost too
	tally.gets("b", "1", http.StatusCreated)
	if s := tally.Summary(false); s.By[NewKey].Count != 1 {
		t.Errorf("got %+v", s)
	}
}

// Both clients store equal data after each of 20 losses, and are interrupted before any retry.
func TestEqualOrdersExcuseOnlyAClientThatPlacesThemOften(t *testing.T) {
	for want, twice := range map[Reaction]func(order int) bool{
		Undecided: func(int) bool { return true },
		NewKey:    func(order int) bool { return order == 2 }, // a timeout took this 201 after the tally had seen it
	} {
		tally, keys := pastTheFirstLosses(), 0
		place := func(order int) (lost bool) {
			keys++
			c := newCreate("default", "", strconv.Itoa(keys), strconv.Itoa(order))
			tally.sent(c)
			return tally.responded(c, http.StatusCreated, c.Key) != nil
		}
		for order := 0; keys < 202; order++ {
			if place(order) || twice(order) {
				place(order)
			}
		}
		if s := tally.Summary(true); s.By[want].Count != 20 {
			t.Errorf("want the reaction %d 20 times, got %+v", want, s)
		}
	}
}

// arrives sends a request to the node n1.
func (t *Tally) arrives(key, data string) *create {
	c := newCreate("default", "", key, data)
	c.node = "n1"
	t.sent(c)
	return c
}

// gets sends a request, to which the node responds with a status. A resource has its key as its id.
func (t *Tally) gets(key, data string, status int) *loss {
	c := t.arrives(key, data)
	l := t.responded(c, status, key)
	if l != nil {
		t.missed(c, false)
	}
	return l
}

// pastTheFirstLosses returns a tally with two creates, whose losses are replayed.
func pastTheFirstLosses() *Tally {
	tally := NewTally(Plan{})
	for _, key := range []string{"first", "first", "second", "second"} {
		tally.gets(key, key, 201)
	}
	return tally
}

func TestEveryKeyNeedsAFinalResponse(t *testing.T) {
	const none Reaction = -1
	// In each case, the request a has arrived, and the plan does not take its response.
	for _, test := range []struct {
		name     string
		then     func(t *Tally, a *create)
		want     Reaction
		doubtful int
	}{
		{"no retry after a kill", func(t *Tally, a *create) { t.missed(a, false) }, NeverSent, 0},
		{"a new key after a kill", func(t *Tally, a *create) { t.missed(a, false); t.gets("b", "1", 201) }, NewKey, 0},
		{"too few retries", func(t *Tally, a *create) { t.missed(a, false); t.missed(t.arrives("a", "1"), false) }, GaveUp, 0},
		{"a retry", func(t *Tally, a *create) { t.missed(a, false); t.gets("a", "1", 201) }, Retried, 0},
		{"a retry at a full cluster", func(t *Tally, a *create) { t.missed(a, false); t.gets("a", "1", 507) }, Retried, 0},
		{"the slower of two calls is dropped", func(t *Tally, a *create) { t.gets("a", "1", 201); t.missed(a, true) }, none, 0},
		{"the dropped call arrives late", func(t *Tally, a *create) { t.responded(a, 201, "a"); t.missed(t.arrives("a", "1"), true) }, none, 0},
		{"a timeout long before the end", func(t *Tally, a *create) { t.missed(a, true); time.Sleep(exitTakes) }, NeverSent, 0},
		{"a timeout before the next order", func(t *Tally, a *create) { t.missed(a, true); t.gets("b", "2", 201) }, NeverSent, 0},
		{"the exit hangs up", func(t *Tally, a *create) { t.missed(a, true); time.Sleep(exitTakes - 1) }, Undecided, 0},
		{"a failure after the end", func(t *Tally, a *create) { t.CommandEnded(); t.missed(a, false) }, Undecided, 0},
		{"in flight", func(t *Tally, _ *create) { t.gets("b", "2", 201) }, Undecided, 0},
		{"in flight, and a new key", func(t *Tally, _ *create) { t.gets("b", "1", 201) }, Undecided, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			tally := pastTheFirstLosses()
			test.then(tally, tally.arrives("a", "1"))
			tally.CommandEnded()
			s := tally.Summary(false)
			for reaction := Retried; reaction <= Undecided; reaction++ {
				if (s.By[reaction].Count == 1) != (reaction == test.want) || s.Doubtful != test.doubtful {
					t.Fatalf("%s: want the reaction %d, got %+v", test.name, test.want, s)
				}
			}
		})
	}
}

func TestAnOutageIsForOneKeyAtOneNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tally := pastTheFirstLosses()
		tally.plan.Thorough = true
		tally.gets("a", "1", 201)
		fails := func(key, node string) bool {
			c := newCreate("default", "", key, "1")
			c.node = node
			return tally.sent(c)
		}
		time.Sleep(Outage - 1)
		if !fails("a", "n1") || tally.counts.FailedOver || fails("a", "n2") || !tally.counts.FailedOver || fails("b", "n1") {
			t.Error("only the key a must fail, and only at n1, and its request to n2 is the failover")
		}
		time.Sleep(time.Nanosecond)
		if fails("a", "n1") {
			t.Error("the outage has not ended")
		}
	})
}

func TestALossIsNotMetByAClientThatHangsUpFirst(t *testing.T) {
	tally := NewTally(Plan{})
	tally.gets("a", "1", 201)
	b := tally.arrives("b", "2")
	tally.responded(b, 201, "b")
	tally.missed(b, true)
	tally.gets("b", "2", 201)
	if s := tally.Summary(false); s.Met504 || !s.TimedOut {
		t.Errorf("got %+v", s)
	}
}

func TestOnlyAThoroughPlanTakesTime(t *testing.T) {
	for n := 1; n <= 31; n++ {
		if l := (Plan{}).lossOf(n); l != nil && (l.after > 0 || l.outage) {
			t.Errorf("create %d has the loss %+v", n, l)
		}
	}
}

func TestAnOpenKeySaysWhatReplacedIts201(t *testing.T) {
	for _, test := range []struct {
		create int
		hungUp bool
		want   string
	}{
		{1, false, "1.1 s of silence, and then a closed connection"},
		{2, false, "1.1 s of silence, and then a 504"},
		{2, true, "silence, until the client hung up"},
		{3, false, "a closed connection, and that node failed this key for 5 s"},
		{4, false, "20 s of silence, and then a 504"},
		{4, true, "silence, until the client hung up"},
		{5, false, "a 503"},
		{11, false, "a 504"},
		{21, false, "a closed connection"},
	} {
		tally := NewTally(Plan{Thorough: true})
		tally.counts.Creates = test.create - 1
		c := tally.arrives("a", "1")
		tally.responded(c, 201, "a")
		tally.missed(c, test.hungUp)
		if c.open.Instead != test.want {
			t.Errorf("%+v: got %q", test, c.open.Instead)
		}
	}
}

func TestEveryStatusToRetryIsSentOrNamedAsALimit(t *testing.T) {
	find := func(passage string) string {
		text, err := os.ReadFile("../../../docs/retries.md")
		if err != nil {
			t.Fatal(err)
		}
		return regexp.MustCompile(passage).FindString(string(text))
	}
	rule, limit := find(`Retry after a timeout[^.]+`), find(`replaces no 201 with[^.]+`)
	sent := map[int]bool{}
	for n := 1; n <= 31; n++ {
		if l := (Plan{Thorough: true}).lossOf(n); l != nil {
			sent[l.status] = true
		}
	}
	for status := 400; status < 600; status++ {
		inRule, inLimit := strings.Contains(rule, strconv.Itoa(status)), strings.Contains(limit, strconv.Itoa(status))
		if inRule == isFinal(status) || inLimit != (inRule && !sent[status]) {
			t.Errorf("%d: in the rule: %t, final: %t, sent: %t, among the limits: %t", status, inRule, isFinal(status), sent[status], inLimit)
		}
	}
}
