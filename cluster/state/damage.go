package state

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
)

// A store remembers damage by a file in its directory, so the file goes when the store is replaced.
//
// A scrub, a hash, the verification of a copy, and a compaction only report damage, in reportFile, and the node goes
// on serving. Otherwise one flipped bit on each node, in keys that nobody needs, would stop the whole cluster.
//
// A node that needs the damaged data, for a request, a log entry or its start, cannot go on. It marks
// the store with damagedFile, and exits. A start reads little of the store, so without that file the node
// would come back as healthy, perhaps lead, and exit again at the next retry of the same key.
//
// A marked store is opened read-only, for its Meta and tokens alone. Nothing is applied to it, and no key is
// read from it. Raft runs as usual, so the node votes and stores the log, and a cluster of three survives
// the loss of one more node.
const (
	reportFile  = "DAMAGE-FOUND"
	damagedFile = "DAMAGED"
)

// ErrDamaged is the error of every read from a store that is marked as damaged.
var ErrDamaged = errors.New("this node's store is damaged, so the node only votes: keep it running, and run `onced status` for the next step")

// Damaged reports whether the store in use is marked as damaged.
func (s *State) Damaged() bool { return s.damaged.Load() }

// Dropped returns the last entry that a marked store has dropped, or 0.
func (s *State) Dropped() uint64 { return s.dropped.Load() }

// FoundDamage reports whether the store in use is marked as damaged, or has damage that was only reported.
func (s *State) FoundDamage() bool {
	return s.fromLive(func(live *openedStore) bool { return live.damaged || live.reported.Load() })
}

func (s *State) inStore(number uint64, name string) string {
	return filepath.Join(s.storeDir(number), name)
}

// readDamage returns what a store remembers of damage, and logs it.
func (s *State) readDamage(number uint64) (marked, reported bool, _ error) {
	for _, name := range []string{damagedFile, reportFile} {
		content, err := s.disk.ReadFile(s.inStore(number, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return false, false, err
		}
		found := strings.TrimSpace(string(content))
		// Release 0.5.0 also marked a store after a check. Its errors began like this.
		byCheck := strings.HasPrefix(found, "scrub store file ") || strings.HasPrefix(found, "verify state: ")
		if name == damagedFile && !byCheck {
			s.opts.Log.Error(ErrDamaged.Error(), "file", s.inStore(number, name), "error", found)
			return true, false, nil
		}
		s.writeReport(number, found)
		return false, true, s.disk.Remove(s.inStore(number, damagedFile))
	}
	return false, false, nil
}

// report notes damage that a check has found in st.
func (s *State) report(st *openedStore, err error) {
	s.writeReport(st.number, err.Error())
	st.reported.Store(true)
}

func (s *State) writeReport(number uint64, found string) {
	s.opts.Log.Error("the store is damaged: run `onced status` for the next step", "error", found)
	if err := s.disk.WriteFile(s.inStore(number, reportFile), []byte(found+"\n")); err != nil {
		s.opts.Log.Error("the damage could not be noted, so a restart forgets it", "error", err)
	}
}

// failStore is fail for an error of the store with this number. If that is damaged, it is marked first,
// because the process ends soon after fail. Other errors, such as a full disk, may be gone after a restart.
//
// So may a read error: network volumes can have one on all nodes at once. The first is only reported, and
// a scrub that finds nothing withdraws the report. A read error of a store with a report marks it.
func (s *State) failStore(number uint64, err error) {
	if store.IsDamage(err) {
		s.marking.Do(func() {
			_, noReport := s.disk.ReadFile(s.inStore(number, reportFile))
			if noReport != nil && !errors.Is(err, store.ErrCorrupt) {
				s.writeReport(number, err.Error())
			} else if err := s.disk.WriteFile(s.inStore(number, damagedFile), []byte(err.Error()+"\n")); err != nil {
				s.opts.Log.Error("the damaged store could not be marked, so the node may start as healthy: replace it", "error", err)
			}
		})
	}
	s.fail(err)
}

// followNodes reads the changes of the cluster's nodes from entries that a marked store drops. Otherwise
// this node would refuse the commands and pings of a new node, which could then not lead with its vote.
func (s *State) followNodes(logs []*raft.Log) {
	live, err := s.acquire()
	if err != nil {
		return
	}
	defer live.release()
	for _, log := range logs {
		s.dropped.Store(log.Index)
		if log.Type != raft.LogCommand {
			continue
		}
		if next, err := fsm.Foresee(live.foreseen, log.Term, log.Data); err == nil { // a vote needs no decodable entry
			next.AppliedIndex, live.foreseen = log.Index, next
		}
	}
	if s.opts.OnNodes != nil {
		s.opts.OnNodes(live.foreseen)
	}
}

// scrubBytes is how many bytes Scrub reads in a second. A store of 50 GiB takes three and a half hours.
const scrubBytes = 4 << 20

// Scrub slowly reads the whole store, and reports damage. So the node can be replaced while the other
// copies are intact, and before it needs the damaged data. If Scrub finds none, it withdraws an earlier
// report. An error means that the store could not be checked.
func (s *State) Scrub(ctx context.Context) error {
	live, err := s.acquire()
	if err != nil {
		return err
	}
	defer live.release()
	if live.damaged {
		return nil
	}
	errReplaced := errors.New("a snapshot has replaced the store") // it is removed only after release
	withdraw := live.reported.Load()
	err = live.data.Scrub(func(n int) error {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Duration(n) * time.Second / scrubBytes):
		}
		if !s.fromLive(func(now *openedStore) bool { return now == live }) {
			return errReplaced
		}
		return nil
	}, func(damage error) {
		withdraw = false
		s.report(live, damage)
	})
	switch {
	case errors.Is(err, errReplaced):
		return nil
	case err != nil:
		return fmt.Errorf("read the store in the background: %w", err)
	case !withdraw:
		return nil
	}
	c, err := s.Copy(func(int) error { return ctx.Err() }) // unlike a scrub, it checks the digest of each value
	if err != nil {
		return err
	}
	s.opts.Log.Info("the store no longer has any damage")
	live.reported.Store(false)
	return errors.Join(c.Content.Close(), s.disk.Remove(s.inStore(live.number, reportFile)))
}
