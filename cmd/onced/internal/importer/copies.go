package importer

import (
	"regexp"
	"sync"
)

// copies recognises the resources of this run when they come back as its input. That happens in
// `resource list | resource import -` within one namespace: the list is ordered by id, and new ids sort
// last, so it would page through copies of copies until the store is full.
//
// The first copy to come back is the one with the lowest id. That one can be missed, as when a filter in
// the pipe drops it, so every 500th copy is remembered too: 2,000 ids for a million records.
//
// Copies from earlier runs do not count, because a finished export may contain those.
type copies struct {
	mu      sync.Mutex
	count   int
	lowest  map[string]string // by namespace
	sampled map[string]bool
}

const sampleEvery = 500

func (c *copies) add(namespace, id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if lowest, ok := c.lowest[namespace]; !ok || id < lowest {
		c.lowest[namespace] = id
	}
	if c.count++; c.count%sampleEvery == 0 {
		c.sampled[id] = true
	}
}

// leadingID finds the id of a listed resource that is imported as a document, or was rewritten as a body.
var leadingID = regexp.MustCompile(`^\{\s*"(?:id|idempotencyKey)":\s*"([0-9a-f-]{36})"`)

// has reports whether r, which was read from text, is a remembered copy.
func (c *copies) has(r record, text []byte) bool {
	id := r.oldID
	if id == "" {
		match := leadingID.FindSubmatch(text[:min(len(text), 100)])
		if match == nil {
			return false
		}
		id = string(match[1])
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return id == c.lowest[r.namespace] || c.sampled[id]
}
