package check

import (
	"maps"
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// checkFollowers applies ruleFollow. A follower's next cursor is the last id of its page, so it sees each lasting
// resource once and in order if each page is right by itself. With the cursor 4:
//
//	[5, 7]   6 must have ended, or never exist: not even a later create may get that id
//	[]       the node may lag. But in the read-back, each resource of the load above 4 must have ended
func (ck *checker) checkFollowers(byID map[string]*resource) {
	ids := slices.Sorted(maps.Keys(byID))
	for _, c := range ck.h.Calls {
		if isPage(c) {
			ck.examined[ruleFollow]++
			ck.checkListed(c, byID)
			ck.checkNoneMissed(c, byID, ids)
		}
	}
}

func isPage(c *history.Call) bool { return c.Kind == history.Follow && c.OK() }

// isLastPage reports whether a follower has read all resources, after the load had ended.
func isLastPage(c *history.Call) bool { return isPage(c) && c.Final && len(c.Response.Listed) == 0 }

// checkListed checks that the ids of a page ascend from its cursor, and that their resources have not ended.
func (ck *checker) checkListed(page *history.Call, byID map[string]*resource) {
	previous := page.After
	for _, id := range page.Response.Listed {
		if id <= previous {
			ck.addFinding(ruleFollow, page.Of(), "a follower gets "+id+" after "+previous, []*history.Call{page}, nil)
		}
		if r := byID[id]; r != nil && ck.goneDuring(r, page) {
			ck.addFinding(ruleDeleted, page.Of(), "a follower gets a resource that has ended", []*history.Call{r.created, r.deleted, page}, nil)
		}
		previous = id
	}
}

// checkNoneMissed looks for a resource that belongs on a page, and is not there. ids are the sorted keys of byID.
func (ck *checker) checkNoneMissed(page *history.Call, byID map[string]*resource, ids []string) {
	listed := page.Response.Listed
	first, _ := slices.BinarySearch(ids, page.After)
	for _, id := range ids[first:] {
		if len(listed) > 0 && id > listed[len(listed)-1] {
			return
		}
		r := byID[id]
		applied := len(listed) > 0 || page.Final && !r.created.Final && r.created.End < page.Begin
		due := applied && id > page.After && r.created.Namespace == page.Namespace
		if due && r.goneFrom > page.End && !slices.Contains(listed, id) {
			ck.addFinding(ruleFollow, page.Of(), "a follower misses "+id+" at "+page.Node, []*history.Call{r.created, page}, nil)
		}
	}
}
