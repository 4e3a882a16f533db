package plant

import (
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// This file has the bugs of followers, replaces and expiring holds.

// skipResource takes a lasting resource out of a follower's page. It is not the last, so the cursor passes it.
func skipResource(p *planter) bool {
	return slices.ContainsFunc(p.Calls, func(c *history.Call) bool {
		fits := c.Kind == history.Follow && c.OK() && len(c.Response.Listed) > 1 && p.lives(c.Response.Listed[0])
		if fits {
			c.Response.Listed = c.Response.Listed[1:]
		}
		return fits
	})
}

// repeatResource begins a follower's page with the last resource of the page before.
func repeatResource(p *planter) bool {
	return slices.ContainsFunc(p.Calls, func(c *history.Call) bool {
		fits := c.Kind == history.Follow && c.OK() && c.After != ""
		if fits {
			c.Response.Listed = slices.Insert(c.Response.Listed, 0, c.After)
		}
		return fits
	})
}

// replaceTwice accepts a replace that has lost to another.
func replaceTwice(p *planter) bool {
	return slices.ContainsFunc(p.Calls, func(c *history.Call) bool {
		fits := c.Is("resource-gone") && slices.ContainsFunc(p.Calls, func(x *history.Call) bool { return x.OK() && x.Replaces == c.Replaces })
		if fits {
			c.Response.Status, c.Response.Problem, c.Response.Resource = 201, "", "planted"
		}
		return fits
	})
}

// holdTwice accepts a hold that was refused because of another, which nobody had tried to end.
func holdTwice(p *planter) bool {
	return slices.ContainsFunc(p.Calls, func(c *history.Call) bool {
		if !c.Is("duplicate-resource") || c.Unique == "" || c.ExpiresIn == 0 {
			return false
		}
		holder := p.createOf(c.Response.Resource)
		if holder == nil || holder.ExpiresIn < c.ExpiresIn || p.removedBy(c.Response.Resource, c.End) {
			return false
		}
		// The new hold gets the next id, and ends together with the other one.
		c.Response.Status, c.Response.Problem, c.Response.Resource = 201, "", holder.Response.Resource+"-planted"
		c.Response.ExpiresAt = holder.Response.ExpiresAt
		return true
	})
}
