package config

import (
	"net/http"
	"regexp"
	"slices"
	"strings"
)

// The first route that matches a request counts. So a route is hidden if one above it matches all
// of its paths:
//
//	- path: /orders/{id}       key: off
//	- path: /orders/checkout   key: required   never applies, and a retry charges again
//
// To find that, we make a short and a long sample path from each route. With S for anySegment,
// /{id}/files{rest:.*} gives /S/files and /S/files/S/S/S/. If a route above matches both samples, we
// take it to match all paths of the route.

// anySegment stands for every segment of a path. It has all characters that a segment can have, and
// one that no route can spell. So only a variable that accepts every segment matches it.
const anySegment = "\x00-._~%!$&'()*+,;=:@0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"

// Hidden says that a route does not get requests that it is meant for.
type Hidden struct {
	// Route is the index of the hidden route, and By that of a route above it that hides it.
	Route, By int
	// Twin is true if routes above it have the same path and, together, all of its methods. If it is
	// false, By has a wider path.
	Twin bool
}

// HiddenRoutes returns the routes that are hidden. It leaves out routes whose path is not valid.
func HiddenRoutes(routes []Route) (all []Hidden) {
	shapes := make([]*shape, len(routes))
	byPrefix := map[string][]int{} // the indexes of the routes so far, by their path up to its first variable
	for i, r := range routes {
		own := shapeOf(r)
		if shapes[i] = own; own == nil {
			continue
		}
		// Only a route whose prefix begins the sample can match it. Of 1,000 routes, that leaves a few.
		var candidates []int
		for end := range len(own.samples[0]) + 1 {
			candidates = append(candidates, byPrefix[own.samples[0][:end]]...)
		}
		slices.Sort(candidates)
		byPrefix[own.literals[0]] = append(byPrefix[own.literals[0]], i)
		// ownMethods are those that no route above with the same path has taken. twin is the index of
		// such a route, and wider that of a route with a wider path, or -1.
		ownMethods, twin, wider := r.AllMethods(), -1, -1
		for _, j := range candidates {
			above := shapes[j]
			if above.pattern == own.pattern { // the same path
				n := len(ownMethods)
				if ownMethods = slices.DeleteFunc(ownMethods, above.takes); len(ownMethods) < n {
					twin = j
				}
				continue
			}
			// A route that names no methods is meant for POST. It may lose PATCH to a route above.
			losesMethod := func(method string) bool {
				meant := len(r.Methods) > 0 || method == http.MethodPost
				return meant && above.takes(method)
			}
			if wider < 0 && slices.ContainsFunc(ownMethods, losesMethod) && above.matchesAll(own.samples) {
				wider = j
			}
		}
		if len(ownMethods) == 0 {
			all = append(all, Hidden{Route: i, By: twin, Twin: true})
		} else if wider >= 0 {
			all = append(all, Hidden{Route: i, By: wider})
		}
	}
	return all
}

// shape describes the requests that a route matches.
type shape struct {
	pattern  string
	compiled *regexp.Regexp // pattern, once matchesAll has needed it: it takes kilobytes
	methods  []string
	literals []string  // the path without its variables
	samples  [2]string // the short sample path, and the long one
}

// shapeOf returns nil if the path is not valid.
func shapeOf(r Route) *shape {
	pattern, err := r.Pattern()
	if err != nil {
		return nil
	}
	s := &shape{pattern: pattern, methods: r.AllMethods(), literals: Braces.Split(r.Path, -1)}
	for i, long := range [2]bool{false, true} {
		s.samples[i] = Braces.ReplaceAllStringFunc(r.Path, func(variable string) string {
			_, expr, given := strings.Cut(variable[1:len(variable)-1], ":")
			if !given { // {id} has no regular expression
				return anySegment
			}
			if mayBeEmpty, _ := regexp.MatchString("^(?:"+expr+")$", ""); !long && mayBeEmpty {
				return ""
			}
			if long && mayMatchSlash(variable) {
				return "/" + strings.Repeat(anySegment+"/", 3)
			}
			return anySegment
		})
	}
	return s
}

func (s *shape) takes(method string) bool { return slices.Contains(s.methods, method) }

func (s *shape) matchesAll(paths [2]string) bool {
	// A shortcut: nearly all pairs of routes differ in their literals, and that is cheap to find out.
	for _, literal := range s.literals {
		if !strings.Contains(paths[0], literal) {
			return false
		}
	}
	if s.compiled == nil {
		s.compiled = regexp.MustCompile(s.pattern)
	}
	return s.compiled.MatchString(paths[0]) && s.compiled.MatchString(paths[1])
}
