package plant

import (
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// This file has the bugs of the unique field that is added late. Each changes the read-back, when that field is complete.

// changeFinal applies change to the first answered call of the read-back for which it returns true.
func (p *planter) changeFinal(change func(*history.Call) bool) bool {
	return slices.ContainsFunc(p.Calls, func(c *history.Call) bool { return c.Final && c.Answer != nil && change(c) })
}

// lives reports whether a client has seen the create of a resource, and none has tried to delete it.
func (p *planter) lives(id string) bool {
	return slices.ContainsFunc(p.Calls, func(c *history.Call) bool { return c.Kind == history.Create && c.OK() && c.Answer.Resource == id }) &&
		!slices.ContainsFunc(p.Calls, func(c *history.Call) bool { return c.Kind == history.Delete && c.Resource == id })
}

// passCompleteField accepts a create that was refused for its seat.
func passCompleteField(p *planter) bool {
	return p.changeFinal(func(c *history.Call) bool {
		fits := c.Is("duplicate-resource") && !c.Answer.Replayed && len(c.Seats) > 0 && p.lives(c.Answer.Resource)
		if fits {
			c.Answer.Status, c.Answer.Problem, c.Answer.Resource = 201, "", "planted"
		}
		return fits
	})
}

// findNothing empties the page of a search.
func findNothing(p *planter) bool {
	return p.changeFinal(func(c *history.Call) bool {
		fits := c.Kind == history.Search && p.lives(c.Answer.Resource)
		if fits {
			c.Answer.Resource = ""
		}
		return fits
	})
}

// listNoDuplicates empties a list of duplicates.
func listNoDuplicates(p *planter) bool {
	return p.changeFinal(func(c *history.Call) bool {
		page := c.Answer.Page
		fits := page != nil && page.Complete && slices.ContainsFunc(page.Duplicates, func(d history.Duplicate) bool { return p.lives(d.ID) && p.lives(d.Of) })
		if fits {
			page.Duplicates = nil
		}
		return fits
	})
}
