package main

import (
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/onced/onced/gateway"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/configcheck"
)

// This file compares what the user wrote with what is in force on each route. The nearest line wins: the
// route, then its preset, then the top level. A line that does not reach a route gets a warning, until that
// route states the value itself:
//
//	wait: 5s
//	routes:
//	  - {path: /notes}                                5s
//	  - {path: /charges, preset: payment}             30s, and a warning
//	  - {path: /refunds, preset: payment, wait: 30s}  30s
//
// These warnings never stop a start or change an exit status. The settings must have no fatal error.

// appliedRoute is a route with the values that were written for it, and those that are in force.
type appliedRoute struct {
	*fileRoute
	top              *sharedFlags
	written, inForce gateway.Route
}

// defaultRoute is the name, in logs and metrics too, of the route for the paths that no other matches.
const defaultRoute = "default"

// appliedRoutes yields the routes of the file, and then the default route. A node without a gateway has none.
func (c *sharedFlags) appliedRoutes(yield func(*appliedRoute) bool) {
	if len(c.Upstream) == 0 {
		return
	}
	for _, r := range append(slices.Clip(c.routes), &fileRoute{Path: defaultRoute}) {
		if !yield(c.apply(r)) {
			return
		}
	}
}

func (c *sharedFlags) apply(r *fileRoute) *appliedRoute {
	a := &appliedRoute{fileRoute: r, top: c}
	a.written, a.inForce = r.Compare(c.Default)
	if a.scopedByCallerURL() {
		a.written.Namespace = config.CallerNamespace
	}
	return a
}

// topOrigin returns where the top level has a setting of routes from, and whether the user wrote it.
func (c *sharedFlags) topOrigin(name string) (at configcheck.Origin, written bool) {
	if flag := c.find("gateway-" + name); flag != nil { // only routes have path and methods
		at, written = c.origins[flag.Name]
	}
	return at, written && at != fromPreset(c.Default.Preset)
}

// scopedByCallerURL reports whether a top-level caller-url is the only line about the route's key scope.
// It then counts as the line namespace: caller.
func (r *appliedRoute) scopedByCallerURL() bool {
	_, written := r.top.topOrigin("namespace")
	return r.top.Default.CallerURL != "" && !written && !r.has("namespace")
}

// nearestLine returns the name and origin of the line that sets s for the route, and whether the user wrote one.
func (r *appliedRoute) nearestLine(s routeFlag) (name string, at configcheck.Origin, written bool) {
	if name = s.flag.Name; r.has(name) {
		return name, r.origins[name], true
	}
	if name == "namespace" && r.scopedByCallerURL() {
		name = "caller-url"
	}
	at, written = r.top.topOrigin(name)
	return name, at, written
}

// place returns the line at which the route begins. The default route has none.
func (r *appliedRoute) place() configcheck.Origin {
	if r.Path == defaultRoute {
		return configcheck.Origin{}
	}
	return r.top.at(r.line)
}

// notInForce returns a warning for each written value that a route does not get.
func (c *sharedFlags) notInForce() (all configcheck.Errors) {
	for r := range c.appliedRoutes {
		if r.inForce.Key == config.KeyOff { // it only forwards, so its other values do not matter
			all.Advise(r.Path != defaultRoute && !r.has("key"), "", "route %s: it inherits key off from the top level, so it protects nothing, and every retry runs again: "+
				"set key on the route, to required, optional or off", r.Path).At = r.place()
			continue
		}
		for _, s := range routeFlags() {
			name, at, written := r.nearestLine(s)
			intended := name == "key" && r.written.Key == config.KeyOff                                        // it means: protect only the routes with a preset
			intended = intended || name == "namespace" && r.written.Namespace == config.AuthorizationNamespace // for the routes with no scope of their own
			if !written || intended || s.equal(&r.written, &r.inForce) {
				continue
			}
			value := s.text(&r.written)
			if name != s.flag.Name {
				value = c.Default.CallerURL
			}
			all.Advise(true, "", "route %s: %s %s does not apply, as the route has %s %s (%s): %s",
				r.Path, name, value, s.flag.Name, s.text(&r.inForce), r.source(s), r.remedy(s)).At = at
		}
	}
	return all
}

// source returns where the value of s that is in force comes from.
func (r *appliedRoute) source(s routeFlag) configcheck.Origin {
	supplied := r.FromPreset(r.top.Default)
	_, at, written := r.nearestLine(s)
	asWritten := s.equal(&r.written, &r.inForce)
	switch {
	case asWritten && written:
		return at
	case !r.has(s.flag.Name) && !s.in(&supplied).IsZero():
		return fromPreset(r.Preset)
	case asWritten: // the default, or the value of the top-level preset
		return at
	}
	// Another setting has changed it. Take the others away, the route's first, until that ends.
	own, top := r.Route, gateway.Route{Settings: r.top.Default}
	for _, level := range []*gateway.Route{&own, &top} {
		for _, other := range slices.Backward(routeFlags()) { // preset last, as the others override it
			if other.flag == s.flag || other.flag.Name == "path" || other.in(level).IsZero() {
				continue
			}
			cause := other.flag.Name + " " + other.text(level)
			other.in(level).SetZero()
			if _, without := own.Compare(top.Settings); !s.equal(&without, &r.inForce) {
				return configcheck.Origin{Source: "follows from " + cause}
			}
		}
	}
	at, _ = r.top.topOrigin(s.flag.Name)
	return at
}

// remedy says how to end the warning about s. It names only values that it has tried.
func (r *appliedRoute) remedy(s routeFlag) string {
	name, isNearest := s.flag.Name, r.has(s.flag.Name) || r.Path == defaultRoute
	if d, ok := s.in(&r.written).Interface().(time.Duration); ok && isNearest {
		near := r.written // a duration is replaced if it equals the default, so one more second is not
		s.in(&near).SetInt(int64(d + time.Second))
		if r.canState(s, &near) {
			return fmt.Sprintf("write another value, such as %s, or remove the line", s.text(&near))
		}
	}
	switch {
	case r.Path == defaultRoute || !r.canState(s, &r.inForce):
		return "set it only on the routes that need it"
	case isNearest:
		return fmt.Sprintf("write %s, or remove the line", s.text(&r.inForce))
	case name == "namespace" && r.scopedByCallerURL():
		return fmt.Sprintf("set namespace on the route, with caller and without authorization if its callers renew their tokens, or to %s to change nothing", s.text(&r.inForce))
	case r.canState(s, &r.written):
		return fmt.Sprintf("set %s on the route, to %s, or to %s to change nothing", name, s.text(&r.written), s.text(&r.inForce))
	}
	return fmt.Sprintf("set %s on the route, to %s to change nothing", name, s.text(&r.inForce))
}

// canState reports whether the route could have its own line with the value that s has in from: the value
// would be in force, and be no error.
func (r *appliedRoute) canState(s routeFlag, from *gateway.Route) bool {
	value, stated := s.in(from), r.Route
	if value.Kind() == reflect.Slice && value.IsNil() {
		value = reflect.MakeSlice(value.Type(), 0, 0) // as flagSet.set reads []
	}
	s.in(&stated).Set(value)
	_, inForce := stated.Compare(r.top.Default)
	return !value.IsZero() && s.equal(&inForce, from) && !slices.ContainsFunc(stated.Validate(r.top.Default), func(m *configcheck.Error) bool {
		return slices.Contains(m.Names, s.flag.Name)
	})
}
