package check

import (
	"slices"
	"testing"

	"github.com/onced/onced/tools/chaos/history"
)

// order adds the create of the lasting resource r-name, under a key of its own.
func (s *story) order(name string, begin, end int, seat string) *history.Call {
	s.at.Key = name
	c := s.create(begin, end, name, false)
	c.Unique = seat
	return c
}

// hold is order for a resource that expires after 1 s. The log's clock shows loggedAt at its create.
func (s *story) hold(name string, begin, end int, seat string, loggedAt int64) *history.Call {
	c := s.order(name, begin, end, seat)
	c.ExpiresIn, c.Response.ExpiresAt = ms(1000), loggedAt+1000
	return c
}

// replace adds an order for the seat u that replaces r-d.
func (s *story) replace(name string, begin, end int) *history.Call {
	c := s.order(name, begin, end, "u")
	c.Replaces = "r-d"
	return c
}

// conflict turns a create into one that got a recorded 409 because of another resource.
func conflict(c *history.Call, slug, id string) {
	c.Response = &history.Response{Status: 409, Problem: slug, Digest: slug + c.Key, Resource: id}
}

// readHold adds a read that finds r-d, with the end that it got at 0 ms.
func (s *story) readHold(begin, end int) {
	s.at.Key = "d"
	s.read(begin, end, "d").Response.ExpiresAt = 1000
}

func (s *story) page(begin, end int, after string, listed ...string) *history.Call {
	s.at.Key = history.Feed
	c := s.call(history.Follow, begin, end, &history.Response{Status: 200, Listed: listed})
	c.After = after
	return c
}

type storyTest struct {
	name string
	tell func(*story)
	rule string
}

// tellAll tells each story after the same beginning.
func tellAll(t *testing.T, begin func(*story), tests []storyTest) {
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			s := newStory()
			begin(s)
			test.tell(s)
			s.expect(t, test.rule)
		})
	}
}

func TestFollowers(t *testing.T) {
	tellAll(t, func(s *story) { s.order("b", 0, 10, ""); s.order("d", 20, 30, ""); s.order("f", 40, 50, "") }, []storyTest{
		{"all, in pages", func(s *story) {
			s.page(60, 70, "", "r-b")
			s.page(80, 90, "r-b", "r-d", "r-f")
			s.page(100, 110, "r-f").Final = true
		}, ""},
		{"one whose create got no response", func(s *story) { s.page(60, 70, "r-b", "r-c", "r-d") }, ""},
		{"the first is missing", func(s *story) { s.page(60, 70, "", "r-d", "r-f") }, ruleFollow},
		{"one is missing", func(s *story) { s.page(60, 70, "", "r-b", "r-f") }, ruleFollow},
		{"a later create gets an id below the cursor", func(s *story) { s.page(60, 70, "r-d", "r-f"); s.order("e", 80, 90, "") }, ruleFollow},
		{"the cursor comes again", func(s *story) { s.page(60, 70, "r-d", "r-d", "r-f") }, ruleFollow},
		{"one comes twice", func(s *story) { s.page(60, 70, "", "r-b", "r-b") }, ruleFollow},
		{"out of order", func(s *story) { s.page(60, 70, "", "r-d", "r-b", "r-f") }, ruleFollow},
		{"an empty page at a node that lags", func(s *story) { s.page(60, 70, "r-d") }, ""},
		{"an empty page in the read-back", func(s *story) { s.page(60, 70, "r-d").Final = true }, ruleFollow},
		{"one of another namespace is missing", func(s *story) { s.page(60, 70, "r-d", "r-g").Namespace = "other" }, ""},
		{"a deleted one is missing", func(s *story) { s.remove(65, 80, 204); s.page(60, 70, "r-b", "r-f") }, ""},
		{"one is missing before its delete", func(s *story) { s.remove(75, 80, 204); s.page(60, 70, "r-b", "r-f") }, ruleFollow},
		{"a deleted one is listed", func(s *story) { s.remove(52, 55, 204); s.page(60, 70, "r-b", "r-d") }, ruleDeleted},
		{"a hold is missing after its end", func(s *story) { s.hold("g", 60, 70, "", 60); s.page(1100, 1110, "r-f", "r-h") }, ""},
		{"a hold is missing before its end", func(s *story) { s.hold("g", 60, 70, "", 60); s.page(500, 510, "r-f", "r-h") }, ruleFollow},
	})
}

func TestAFollowerMustReachTheLastResource(t *testing.T) {
	for _, final := range []bool{false, true} {
		s := newStory()
		s.page(0, 10, "").Final = final
		v := History(t.Context(), &s.h, Options{MinCalls: 1})
		if doubted := slices.Contains(v.Reasons, "no follower has reached the last resource"); doubted == final {
			t.Errorf("with final=%t, the doubts are %q", final, v.Reasons)
		}
	}
}

func TestReplaces(t *testing.T) {
	lose := func(c *history.Call) { conflict(c, resourceGone, "r-d") }
	tellAll(t, func(s *story) { s.order("d", 0, 10, "u") }, []storyTest{
		{"one wins", func(s *story) { s.replace("e", 20, 40); lose(s.replace("f", 20, 30)); s.read(50, 60, "") }, ""},
		{"the winner is replayed", func(s *story) { s.replace("e", 20, 30); s.replace("e", 40, 50).Response.Replayed = true }, ""},
		{"two win", func(s *story) { s.replace("e", 20, 30); s.replace("f", 20, 30).Unique = "v" }, ruleReplace},
		{"none wins", func(s *story) { lose(s.replace("e", 20, 30)); lose(s.replace("f", 20, 30)) }, ruleReplace},
		{"the winner got no response", func(s *story) { s.replace("e", 20, 0); lose(s.replace("f", 20, 30)) }, ""},
		{"one loses before the winner is sent", func(s *story) { lose(s.replace("f", 20, 30)); s.replace("e", 40, 50) }, ruleReplace},
		{"one loses to a delete", func(s *story) { s.remove(25, 40, 204); lose(s.replace("e", 20, 30)) }, ""},
		{"one wins after a delete", func(s *story) { s.remove(20, 30, 204); s.replace("e", 40, 50) }, ruleReplace},
		{"a loser's retry wins", func(s *story) { s.replace("f", 15, 0); lose(s.replace("e", 20, 30)); s.replace("e", 25, 50) }, ruleSameBytes},
		{"the old one stays", func(s *story) { s.replace("e", 20, 30); s.read(40, 50, "d") }, ruleDeleted},
		{"the old one is in the way", func(s *story) { conflict(s.replace("e", 20, 30), "duplicate-resource", "r-d") }, ruleReplace},
		{"the old one is gone after a conflict", func(s *story) {
			conflict(s.replace("e", 20, 30), "duplicate-resource", "r-x")
			s.read(40, 50, "")
		}, ruleResources},
		{"a rival has the seat in between", func(s *story) { s.replace("f", 20, 2000); s.hold("e", 30, 40, "u", 30) }, ruleUnique},
		{"a rival has the seat afterwards", func(s *story) { s.replace("e", 20, 30); s.order("f", 40, 50, "u") }, ruleUnique},
		{"a rival gets the seat that a replace gave up", func(s *story) { s.replace("e", 20, 60).Unique = "v"; s.order("f", 40, 50, "u") }, ""},
	})
}

// In each story, r-d holds the seat u from 0 to 1000 ms.
func TestHolds(t *testing.T) {
	tellAll(t, func(s *story) { s.hold("d", 0, 10, "u", 0) }, []storyTest{
		{"there, and then gone", func(s *story) { s.readHold(500, 510); s.read(900, 910, "") }, ""},
		{"gone early", func(s *story) { s.read(500, 510, "") }, ruleResources},
		{"there while the log's clock is late", func(s *story) { s.hold("e", 1500, 1510, "v", 999); s.readHold(1600, 1610) }, ""},
		{"there after its end", func(s *story) { s.hold("e", 1000, 1010, "v", 1000); s.readHold(1020, 1030) }, ruleDeleted},
		{"back after it was gone", func(s *story) { s.read(900, 910, ""); s.readHold(920, 930) }, ruleDeleted},
		{"read without its end", func(s *story) { s.read(20, 30, "d") }, ruleResources},
		{"created without its end", func(s *story) { s.hold("e", 20, 30, "v", 20).Response.ExpiresAt = 0 }, ruleSameBytes},
		{"a replay moves its end", func(s *story) { s.hold("d", 20, 30, "u", 20).Response.Replayed = true }, ruleSameBytes},
		{"the seat is held again at its end", func(s *story) { s.hold("e", 990, 1010, "u", 1000) }, ""},
		{"the seat is held again just before", func(s *story) { s.hold("e", 990, 1010, "u", 999) }, ruleUnique},
		{"the seat is held again after a delete", func(s *story) { s.remove(20, 30, 204); s.hold("e", 40, 50, "u", 40) }, ""},
		{"the seat is sold during the hold", func(s *story) { s.order("e", 500, 510, "u") }, ruleUnique},
		{"the seat is refused after its end", func(s *story) {
			s.hold("e", 1000, 1010, "v", 1000)
			conflict(s.order("f", 1020, 1030, "u"), "duplicate-resource", "r-d")
		}, ruleDeleted},
		{"a replace loses to its end", func(s *story) { conflict(s.replace("e", 990, 1010), resourceGone, "r-d") }, ""},
		{"a replace wins after its end", func(s *story) { s.hold("e", 1000, 1010, "v", 1000); s.replace("f", 1020, 1030) }, ruleReplace},
	})
}
