package lossy

import (
	"net/http"
	"runtime"
	"strconv"
	"strings"
	"testing"
)

// This client costs the most: its keys have the greatest length, and it makes a new one for each retry.
func TestAMillionCreatesFitInto200MiB(t *testing.T) {
	const million, restOfTheProcess = 1_000_000, 80 << 20
	tally, pad, order := NewTally(), strings.Repeat("x", 248), 0
	for i := range million {
		n := strconv.Itoa(million + i)
		c := newCreate("default", "", pad+n, strconv.Itoa(order))
		tally.sent(c)
		if tally.responded(c, http.StatusCreated, pad[:29]+n) == nil {
			order++
		}
	}
	runtime.GC()
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	peak := memory.HeapAlloc*(100+GCPercent)/100 + restOfTheProcess
	t.Logf("%d MiB are live, so the process needs %d MiB", memory.HeapAlloc>>20, peak>>20)
	if s := tally.Summary(false); peak > 200<<20 || s.By[NewKey].Count != million/10 {
		t.Errorf("want up to 200 MiB and a new key for every loss, got %d new keys", s.By[NewKey].Count)
	}
}

func TestARequestFromBeforeALossIsNoReactionToIt(t *testing.T) {
	tally := NewTally()
	lost, equal, reused := newCreate("default", "", "a", "1"), newCreate("default", "", "b", "1"), newCreate("default", "", "a", "2")
	for _, c := range []*create{lost, equal, reused} {
		tally.sent(c)
	}
	_ = tally.responded(lost, http.StatusCreated, "r1")
	_ = tally.responded(equal, http.StatusCreated, "r2")
	_ = tally.responded(reused, http.StatusUnprocessableEntity, "")
	if s := tally.Summary(true); s.By[Undecided].Count != 1 {
		t.Errorf("got %+v", s)
	}
}

// Both clients store equal data after each of 20 losses, and are interrupted before any retry.
func TestEqualOrdersExcuseOnlyAClientThatPlacesThemOften(t *testing.T) {
	for want, twice := range map[Reaction]func(order int) bool{
		Undecided: func(int) bool { return true },
		NewKey:    func(order int) bool { return order == 3 }, // a kill took this 201 after the tally had seen it
	} {
		tally, keys := NewTally(), 0
		place := func(order int) (lost bool) {
			keys++
			c := newCreate("default", "", strconv.Itoa(keys), strconv.Itoa(order))
			tally.sent(c)
			return tally.responded(c, http.StatusCreated, c.Key) != nil
		}
		for order := 0; keys < 200; order++ {
			if place(order) || twice(order) {
				place(order)
			}
		}
		if s := tally.Summary(true); s.By[want].Count != 20 {
			t.Errorf("want the reaction %d 20 times, got %+v", want, s)
		}
	}
}
