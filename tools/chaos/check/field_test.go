package check

import (
	"slices"
	"testing"

	"github.com/onced/onced/tools/chaos/history"
)

// The calls of this file take 10 ms.

// book adds a create of the resource r-NAME, under the key NAME.
func (s *story) book(name string, at int, seats ...string) *history.Call {
	s.at.Key = name
	c := s.create(at, at+10, name, false)
	c.Seats = seats
	return c
}

func (s *story) unbook(name string, at int) *history.Call {
	s.at.Key = name
	c := s.remove(at, at+10, 204)
	c.Resource = "r-" + name
	return c
}

func (s *story) aboutField(kind history.Kind, at int, a *history.Response) *history.Call {
	s.at.Key = history.LateField
	return s.call(kind, at, at+10, a)
}

func (s *story) addField(at int) { s.aboutField(history.AddField, at, &history.Response{Status: 202}) }

func (s *story) removeField(at int) *history.Call {
	return s.aboutField(history.RemoveField, at, &history.Response{Status: 204})
}

// list adds a list of duplicates of the complete field. The pair "ba" says that r-b is a duplicate of r-a.
func (s *story) list(at int, pairs ...string) *history.Call {
	page := &history.DuplicatePage{Complete: true}
	for _, pair := range pairs {
		page.Duplicates = append(page.Duplicates, history.Duplicate{ID: "r-" + pair[:1], Of: "r-" + pair[1:]})
	}
	return s.aboutField(history.Duplicates, at, &history.Response{Status: 200, Page: page})
}

func (s *story) finalList(pairs ...string) { s.list(900, pairs...).Final = true }

// search adds a search that finds this resource, or none for "".
func (s *story) search(at int, seat, found string) *history.Call {
	c := s.aboutField(history.Search, at, &history.Response{Status: 200, Resource: found})
	c.Seats = []string{seat}
	return c
}

func lose(c *history.Call) *history.Call {
	c.End, c.Response = history.Never, nil
	return c
}

func refuse(c *history.Call, status int, slug string) {
	c.Response = &history.Response{Status: status, Problem: slug}
}

// In each story, r-a has got the seats 1 and 2 from 0 to 10 ms, before the field was unique.
func TestTheLateField(t *testing.T) {
	const valid, invalid = "", ruleUnique
	for _, test := range []struct {
		name string
		tell func(*story)
		rule string
	}{
		{"a duplicate before the field", func(s *story) { s.book("b", 20, "1"); s.list(100) }, valid},
		{"a duplicate during the build", func(s *story) { s.addField(20); s.list(40).Response.Page.Complete = false; s.book("b", 100, "1") }, valid},
		{"a duplicate that began before the field was seen complete", func(s *story) { s.list(20); s.book("b", 25, "1") }, valid},
		{"a duplicate past the complete field", func(s *story) { s.list(20); s.book("b", 100, "3", "2") }, invalid},
		{"a seat twice in one resource", func(s *story) { s.list(20); s.book("b", 100, "3", "3") }, valid},
		{"two new resources during the build", func(s *story) { s.addField(20); s.book("b", 100, "3"); s.book("c", 105, "3") }, invalid},
		{"a new resource beside one that began before the field", func(s *story) {
			s.book("b", 15, "3").End = ms(200)
			s.list(20)
			s.book("c", 100, "3")
		}, valid},
		{"a replay of a create whose time is unknown", func(s *story) {
			lose(s.book("b", 15, "1"))
			s.list(20)
			s.book("b", 100, "1").Response.Replayed = true
		}, valid},
		{"the seat of a deleted resource", func(s *story) { s.list(20); s.unbook("a", 40); s.book("b", 100, "1") }, valid},
		{"the seat of a resource that may be deleted", func(s *story) { s.list(20); lose(s.unbook("a", 40)); s.book("b", 100, "1") }, valid},
		{"the seat of a deleted resource and its duplicate", func(s *story) {
			s.book("b", 15, "1")
			s.list(30)
			s.unbook("a", 50)
			s.book("c", 100, "1")
		}, invalid},
		{"a duplicate after a removal", func(s *story) { s.list(20); s.removeField(40); s.book("b", 100, "1") }, valid},
		{"a duplicate during a removal", func(s *story) { s.list(20); s.removeField(105); s.book("b", 100, "1") }, valid},
		{"a duplicate before a removal", func(s *story) { s.list(20); s.book("b", 100, "1"); s.removeField(200) }, invalid},
		{"a duplicate after a refused removal", func(s *story) { s.list(20); refuse(s.removeField(40), 409, "conflict"); s.book("b", 100, "1") }, invalid},
		{"a duplicate after the field was added again", func(s *story) { s.removeField(20); s.list(40); s.book("b", 100, "1") }, invalid},
		{"a duplicate after a removal that may come late", func(s *story) { refuse(s.removeField(20), 503, "unavailable"); s.list(40); s.book("b", 100, "1") }, valid},
		{"a duplicate long after a removal without a response", func(s *story) { lose(s.removeField(20)); s.list(50_000); s.book("b", 50_100, "1") }, invalid},
		{"a duplicate at a node with the flag", func(s *story) { s.removeField(20); s.book("b", 100, "1").Flagged = true }, invalid},
		{"a duplicate of a resource from a node with the flag", func(s *story) { s.book("b", 20, "3").Flagged = true; s.book("c", 100, "3") }, valid},

		{"a search finds its resource", func(s *story) { s.search(20, "2", "r-a"); s.search(20, "3", "") }, valid},
		{"a search finds a resource that no client has seen", func(s *story) { s.search(20, "1", "r-x") }, valid},
		{"a search is held", func(s *story) { s.addField(20); refuse(s.search(40, "1", ""), 503, "unavailable") }, valid},
		{"a search finds nothing", func(s *story) { s.addField(20); s.search(40, "2", "") }, invalid},
		{"a search finds nothing during a create", func(s *story) { s.search(5, "1", "") }, valid},
		{"a search finds nothing during a delete", func(s *story) { s.unbook("a", 45); s.search(40, "1", "") }, valid},
		{"a search finds another seat", func(s *story) { s.search(20, "3", "r-a") }, invalid},
		{"a search finds a deleted resource", func(s *story) { s.unbook("a", 20); s.search(40, "1", "r-a") }, invalid},
		{"a search is refused before the field", func(s *story) { refuse(s.search(20, "1", ""), 400, "bad-request"); s.addField(40) }, valid},
		{"a search is refused during the build", func(s *story) { s.addField(20); refuse(s.search(40, "1", ""), 400, "bad-request") }, invalid},

		{"the list has all duplicates", func(s *story) { s.book("b", 20, "1"); s.book("c", 40, "1", "2"); s.finalList("ab", "cb", "ca") }, valid},
		{"the list has an owner that no client has seen", func(s *story) { s.book("b", 20, "1"); s.finalList("ax", "bx") }, valid},
		{"the list lacks a resource that may be deleted", func(s *story) { s.book("b", 20, "1"); lose(s.unbook("b", 40)); s.finalList() }, valid},
		{"the list is empty", func(s *story) { s.book("b", 20, "1"); s.finalList() }, invalid},
		{"the list lacks a third holder", func(s *story) { s.book("b", 20, "1"); s.book("c", 40, "1"); s.finalList("ba") }, invalid},
		{"the list has a resource with other seats", func(s *story) { s.book("b", 20, "3"); s.finalList("ba") }, invalid},
		{"the list has a deleted resource", func(s *story) { s.book("b", 20, "1"); s.unbook("b", 40); s.finalList("ba") }, invalid},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := newStory()
			s.book("a", 0, "1", "2")
			test.tell(s)
			s.expect(t, test.rule)
		})
	}
}

func TestALateFieldMustBeCompleteAtTheEnd(t *testing.T) {
	for _, complete := range []bool{false, true} {
		s := newStory()
		list := s.list(0)
		list.Final, list.Response.Page.Complete = true, complete
		reasons := History(t.Context(), &s.h, Options{}).Reasons
		if slices.Contains(reasons, "the unique field tickets.seat was not complete at the end") == complete {
			t.Errorf("complete is %t, and the doubts are %q", complete, reasons)
		}
	}
}
