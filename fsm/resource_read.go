package fsm

import (
	"bytes"
	"fmt"
	"iter"
	"sync"

	"github.com/tidwall/btree"
)

// Resource returns the resource with this id, or nil if there is none, or if it had ended at readTime.
func (m *Machine) Resource(namespace, id string) (*Resource, error) {
	now := m.readTime()
	r, err := readRow(m.store, namespace, id)
	if err != nil {
		return nil, fmt.Errorf("look up resource: %w", err)
	}
	if !r.exists(now) {
		return nil, nil
	}
	return r.resource, nil
}

// StoredResource is Resource, but also returns one that has ended, as long as its row is kept.
func (m *Machine) StoredResource(namespace, id string) (*Resource, error) {
	r, err := readRow(m.store, namespace, id)
	if err != nil {
		return nil, fmt.Errorf("look up resource: %w", err)
	}
	return r.resource, nil
}

// NamespaceOfResource returns the namespace that has a StoredResource with this id, or "". It takes one seek
// and one look-up for each namespace with resources.
func (m *Machine) NamespaceOfResource(id string) (string, error) {
	namespaces, err := m.namesUnder([]byte{tableResource})
	for _, namespace := range namespaces {
		if resource, err := m.StoredResource(namespace, id); resource != nil || err != nil {
			return namespace, err
		}
	}
	return "", err
}

type ListedResource struct {
	Namespace string
	ID        string
	Resource  *Resource
}

// Resources returns up to limit resources of a namespace, ordered by id, and whether there are
// more. after is the last id of the page before.
func (m *Machine) Resources(namespace, after string, limit int) (listed []ListedResource, more bool, err error) {
	from, to := nameRange(tableResource, namespace, "", after)
	return m.resourcesIn(from, to, limit)
}

// AllResources is Resources for all namespaces, ordered by namespace and id. after.Key is an id.
func (m *Machine) AllResources(after Key, limit int) (listed []ListedResource, more bool, err error) {
	from, _ := nameRange(tableResource, after.Namespace, "", after.Key)
	return m.resourcesIn(from, []byte{tableResource + 1}, limit)
}

func (m *Machine) resourcesIn(from, to []byte, limit int) (listed []ListedResource, more bool, err error) {
	page := page{limit: limit}
	for r, err := range m.existing(from, to) {
		if err != nil {
			return nil, false, fmt.Errorf("list resources: %w", err)
		}
		if !page.add(r.resource.Size) {
			return listed, true, nil
		}
		listed = append(listed, ListedResource{r.namespace(), r.resource.Id, r.resource})
	}
	return listed, false, nil
}

// existing yields the resources in a range of tableResource that had not ended at readTime.
func (m *Machine) existing(from, to []byte) iter.Seq2[row, error] {
	return func(yield func(row, error) bool) {
		now, run := m.readTime(), endedRun{}
		defer m.endedRuns.finish(&run)
		for next := from; next != nil; {
			scan := m.store.Scan(next, to)
			next = nil
			for r, err := range rowsOf(yielding(scan)) {
				if err == nil && !r.exists(now) {
					if next = m.endedRuns.extend(&run, r); next != nil {
						break
					}
					continue
				}
				if m.endedRuns.finish(&run); !yield(r, err) {
					return
				}
			}
		}
	}
}

// rowsOf joins each resource of a scan with its End.
func rowsOf(scan iter.Seq2[Pair, error]) iter.Seq2[row, error] {
	return func(yield func(row, error) bool) {
		var r row
		for p, err := range scan {
			key, isEnd := splitEndKey(p.Key)
			if err == nil && !bytes.Equal(key, r.key) {
				if r.key != nil && !yield(r.joined(), nil) {
					return
				}
				r = row{key: bytes.Clone(key)}
			}
			if err == nil && isEnd {
				r.end, err = openAs[End](p)
			} else if err == nil {
				r.resource, err = openAs[Resource](p)
			}
			if err != nil {
				yield(row{}, err)
				return
			}
		}
		if r.key != nil {
			yield(r.joined(), nil)
		}
	}
}

// endedRuns remembers long runs of ended resources, so that lists jump over them. A worker that lists the first page, and
// deletes what it has processed, would otherwise read all of yesterday's rows each time. A run stays true for ever: an
// end is final, and new ids come after all others of their namespace. Each node has its own runs, in memory.
type endedRuns struct {
	mu    sync.Mutex
	known btree.Map[string, string] // the first key of a run → the key after it
}

// endedRun is the run through which a scan is passing.
type endedRun struct {
	from, to string
	cost     int // in rows
}

const (
	minRunCost = 128 // cheaper runs are not remembered
	jumpCost   = minRunCost / 2
	maxRuns    = 10_000 // with more, all are forgotten
)

// extend adds an ended resource to run. If that is in a known run, it returns the key at which the scan should continue.
func (e *endedRuns) extend(run *endedRun, r row) (next []byte) {
	key := string(r.key)
	if run.cost > 0 && splitName([]byte(run.from)).Namespace != r.namespace() {
		e.finish(run)
	}
	if run.cost == 0 {
		run.from = key
	}
	run.to, run.cost = key+"\x01", run.cost+1 // after its endKey
	e.mu.Lock()
	defer e.mu.Unlock()
	e.known.Descend(key, func(_, to string) bool {
		if to > run.to {
			next, run.to, run.cost = []byte(to), to, run.cost+jumpCost
		}
		return false
	})
	return next
}

// finish remembers run in place of the known ones that begin inside it, and resets it.
func (e *endedRuns) finish(run *endedRun) {
	defer func() { *run = endedRun{} }()
	if run.cost < minRunCost {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	var inside []string
	e.known.Ascend(run.from, func(from, _ string) bool {
		if from < run.to {
			inside = append(inside, from)
		}
		return from < run.to
	})
	for _, from := range inside {
		e.known.Delete(from)
	}
	if e.known.Len() >= maxRuns {
		e.known.Clear()
	}
	e.known.Set(run.from, run.to)
}
