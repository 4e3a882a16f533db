package check

import (
	"testing"

	"github.com/onced/onced/tools/chaos/history"
)

// remove adds a delete of the resource r-d.
func (s *story) remove(begin, end, status int) *history.Call {
	c := s.call(history.Delete, begin, end, &history.Response{Status: status})
	c.Resource = "r-d"
	return c
}

// read adds a read of the resource r-d, which finds this response, or none for "".
func (s *story) read(begin, end int, digest string) *history.Call {
	a := &history.Response{Status: 200, Digest: digest}
	if digest == "" {
		a = &history.Response{Status: 404, Problem: "not-found"}
	}
	c := s.call(history.Resource, begin, end, a)
	c.Resource = "r-d"
	return c
}

// sameValue adds a create under another key, with the unique value of r-d.
func (s *story) sameValue(begin, end int) *history.Call {
	s.at.Key = "l"
	c := s.create(begin, end, "e", false)
	c.Unique = "u"
	return c
}

// duplicate is sameValue, refused because of r-d.
func (s *story) duplicate(begin, end int) {
	s.sameValue(begin, end).Response = &history.Response{Status: 409, Problem: "duplicate-resource", Digest: "e", Resource: "r-d"}
}

// A node repeats a command until it learns the outcome. Meanwhile a retry at another node can get the resource, and erase it.
func TestTheCreateThatMadeAResourceCanFindItErased(t *testing.T) {
	for begin, rule := range map[int]string{0: "", 35: ruleLinearizable} {
		s := newStory()
		s.create(20, 30, "d", true)
		s.remove(40, 50, 204).Erase = true
		s.refused(history.Create, begin, 60, erased)
		s.expect(t, rule)
	}
}

// In each story, key k has created the resource r-d with the unique value u, from 0 to 10 ms.
func TestDeletes(t *testing.T) {
	for _, test := range []struct {
		name string
		tell func(*story)
		rule string
	}{
		{"gone after a delete", func(s *story) { s.remove(20, 30, 204); s.read(40, 50, "") }, ""},
		{"there after a delete", func(s *story) { s.remove(20, 30, 204); s.read(40, 50, "d") }, ruleDeleted},
		{"there during a delete", func(s *story) { s.remove(20, 45, 204); s.read(40, 50, "d") }, ""},
		{"changed during a delete", func(s *story) { s.remove(20, 45, 204); s.read(40, 50, "e") }, ruleResources},
		{"gone before a delete", func(s *story) { s.read(20, 30, ""); s.remove(40, 50, 204) }, ruleResources},
		{"gone at some time after a delete without a response", func(s *story) { s.remove(20, 0, 0); s.read(40, 50, "d"); s.read(60, 70, "") }, ""},
		{"gone after a delete that was not sent", func(s *story) { s.remove(20, 0, 0).Failure = Unsent; s.read(40, 50, "") }, ruleResources},
		{"there after a node refused the delete", func(s *story) { s.remove(20, 30, 405); s.read(40, 50, "d") }, ""},
		{"gone after a node refused the delete", func(s *story) { s.remove(20, 30, 409); s.read(40, 50, "") }, ruleResources},
		{"a read that finds no memory", func(s *story) { s.read(40, 50, "").Response = &history.Response{Status: 503, Problem: "overloaded"} }, ""},
		{"a retry after a delete is replayed", func(s *story) { s.remove(20, 30, 204); s.create(40, 50, "d", true) }, ""},
		{"a retry after a delete creates", func(s *story) { s.remove(20, 30, 204); s.create(40, 50, "e", false) }, ruleLinearizable},
		{"a retry after an erasing delete gets 410", func(s *story) {
			s.remove(20, 30, 204).Erase = true
			s.refused(history.Create, 40, 50, erased).Final = true
		}, ""},
		{"a retry after a plain delete gets 410", func(s *story) { s.remove(20, 30, 204); s.refused(history.Create, 40, 50, erased) }, ruleNotLost},
		{"a retry before an erasing delete gets 410", func(s *story) { s.refused(history.Create, 20, 30, erased); s.remove(40, 50, 204).Erase = true }, ruleNotLost},
		{"gone after an erasing delete that a node has yet to apply", func(s *story) {
			c := s.remove(20, 30, 409)
			c.Erase, c.Response.Problem = true, "conflict"
			s.read(40, 50, "")
			s.refused(history.Create, 40, 50, erased)
		}, ""},
		{"a node that lags replays an erased response", func(s *story) { s.remove(20, 30, 204).Erase = true; s.create(40, 50, "d", true) }, ""},
		{"an erased response is read back", func(s *story) { s.remove(20, 30, 204).Erase = true; s.create(40, 50, "d", true).Final = true }, ruleDeleted},
		{"the value is taken after a delete", func(s *story) { s.remove(20, 30, 204); s.sameValue(40, 50) }, ""},
		{"the value is taken during a delete", func(s *story) { s.remove(45, 60, 204); s.sameValue(40, 50) }, ""},
		{"the value is taken before a delete", func(s *story) { s.remove(60, 70, 204); s.sameValue(40, 50) }, ruleUnique},
		{"the value is refused after a delete", func(s *story) { s.remove(20, 30, 204); s.duplicate(40, 50) }, ruleDeleted},
		{"the value is refused during a delete", func(s *story) { s.remove(20, 45, 204); s.duplicate(40, 50) }, ""},
		{"back after the key expired", func(s *story) { s.remove(20, 30, 204); s.read(11_000, 11_010, "d") }, ruleDeleted},
		{"back after the key expired, while a create was still being sent", func(s *story) {
			s.create(0, 0, "", false)
			s.remove(20, 30, 204)
			s.read(11_000, 11_010, "d")
		}, ""},
		{"back before the key expired, while a create was still being sent", func(s *story) {
			s.create(0, 0, "", false)
			s.remove(20, 30, 204)
			s.read(40, 50, "d")
		}, ruleDeleted},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := newStory()
			s.create(0, 10, "d", false).Unique = "u"
			test.tell(s)
			s.expect(t, test.rule)
		})
	}
}
