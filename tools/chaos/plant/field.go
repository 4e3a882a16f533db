package plant

import (
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// This file has the bugs of the unique field that is added late. Each changes the read-back, when that field is complete.

// changeFinal applies change to the first call of the read-back with a response for which it returns true.
func (p *planter) changeFinal(change func(*history.Call) bool) bool {
	return slices.ContainsFunc(p.Calls, func(c *history.Call) bool { return c.Final && c.Response != nil && change(c) })
}

// lives reports whether a client has seen the create of a lasting resource, and none has tried to end it.
func (p *planter) lives(id string) bool {
	created := p.createOf(id)
	return created != nil && created.ExpiresIn == 0 && !p.removedBy(id, history.Never)
}

// createOf returns a create that got this resource, or nil.
func (p *planter) createOf(id string) *history.Call {
	for _, c := range p.Calls {
		if c.Kind == history.Create && c.OK() && c.Response.Resource == id {
			return c
		}
	}
	return nil
}

// removedBy reports whether a delete or a replace of a resource was sent by that time.
func (p *planter) removedBy(id string, by history.Nano) bool {
	return slices.ContainsFunc(p.Calls, func(c *history.Call) bool {
		return (c.Kind == history.Delete && c.Resource == id || c.Replaces == id) && c.Begin <= by
	})
}

// passCompleteField accepts a create that was refused for its seat.
func passCompleteField(p *planter) bool {
	return p.changeFinal(func(c *history.Call) bool {
		fits := c.Is("duplicate-resource") && !c.Response.Replayed && len(c.Seats) > 0 && p.lives(c.Response.Resource)
		if fits {
			c.Response.Status, c.Response.Problem, c.Response.Resource = 201, "", "planted"
		}
		return fits
	})
}

// findNothing empties the page of a search.
func findNothing(p *planter) bool {
	return p.changeFinal(func(c *history.Call) bool {
		fits := c.Kind == history.Search && p.lives(c.Response.Resource)
		if fits {
			c.Response.Resource = ""
		}
		return fits
	})
}

// listNoDuplicates empties a list of duplicates.
func listNoDuplicates(p *planter) bool {
	return p.changeFinal(func(c *history.Call) bool {
		page := c.Response.Page
		fits := page != nil && page.Complete && slices.ContainsFunc(page.Duplicates, func(d history.Duplicate) bool { return p.lives(d.ID) && p.lives(d.Of) })
		if fits {
			page.Duplicates = nil
		}
		return fits
	})
}
