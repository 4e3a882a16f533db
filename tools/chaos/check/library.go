package check

import (
	"net/http"
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// LibraryCalls is what an application saw that created resources through the Go library. The times
// include all tries of a call, and the calls that failed.
type LibraryCalls struct {
	All, Failed     int
	Median, Slowest history.Nano
}

func libraryCalls(h *history.History) (l LibraryCalls) {
	var times []history.Nano
	for _, c := range h.Calls {
		if !c.Library {
			continue
		}
		times = append(times, c.LibraryTook())
		if !c.OK() {
			l.Failed++
		}
	}
	if l.All = len(times); l.All > 0 {
		slices.Sort(times)
		l.Median, l.Slowest = times[l.All/2], times[l.All-1]
	}
	return l
}

// checkLibrary applies ruleLibrary. Each call of the library has a new key and no unique value, so it
// may fail, but never for a conflict. The other rules check these calls too: they find a resource that
// was not stored, and a retry that gets another one.
func (ck *checker) checkLibrary() {
	for _, c := range ck.h.Calls {
		if !c.Library || c.Response == nil {
			continue
		}
		ck.examined[ruleLibrary]++
		switch {
		case c.Response.Status == http.StatusConflict || c.Response.Status == http.StatusUnprocessableEntity:
			ck.addFinding(ruleLibrary, c.Of(), "the library got a conflict for a new key", []*history.Call{c}, nil)
		case c.Response.OtherData:
			ck.addFinding(ruleLibrary, c.Of(), "the library returned other data than its caller sent", []*history.Call{c}, nil)
		}
	}
}
