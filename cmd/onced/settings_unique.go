package main

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/onced/onced/api"
	"github.com/onced/onced/internal/configcheck"
	"github.com/onced/onced/internal/jsonbody"
)

// uniqueErrors returns everything that is wrong with --unique. A doubtful name is certainly wrong only for a node
// that founds a cluster. Any other node checks at its start whether the cluster uses the name.
func (c *serveCmd) uniqueErrors() (m configcheck.Errors) {
	doubtful := c.doubtfulUnique()
	founds := c.Join == "" && !c.AwaitBootstrap && !isInUse(c.DataDir)
	for _, name := range c.Unique {
		m.Add(strings.Contains(name, "\x00"), "unique", "--unique: a field name contains a NUL character: remove it")
		m.Add(!utf8.ValidString(name), "unique", "--unique %q: use UTF-8", name)
		m.Add(doubtful[name] != nil, "unique", "%w", doubtful[name]).Hint = !founds
		inner, prefixed := strings.CutPrefix(name, "data.")
		m.Advise(prefixed, "unique", "--unique %s: paths begin inside the data of POST /create, so this one matches only if that has another field named data: you probably mean %s", name, inner)
	}
	m.Add(len(c.Unique) > api.MaxUniqueFields, "unique", "--unique: %d names, at most %d", len(c.Unique), api.MaxUniqueFields)
	return m
}

// doubtfulUnique returns the names of --unique that probably match nothing, each with its error.
func (c *serveCmd) doubtfulUnique() map[string]error {
	doubtful := map[string]error{}
	for _, name := range c.Unique {
		if why := jsonbody.WhyBadUniqueField(name); why != "" {
			doubtful[name] = fmt.Errorf("--unique %q: %s. If your data really has this name, start without it, and add it with `onced unique add --force`", name, why)
		}
	}
	return doubtful
}
