package state

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm/store"
)

// This file installs a snapshot of the leader (Restore). At the next start, it repairs what a killed
// installation has left: in the directory (removeLeftovers), and in raft's log (CheckLog).

const (
	currentFile = "CURRENT"
	storePrefix = "store-"
)

// ownName matches all that any release creates in a state directory. "whole" is the Fork of a backup, and
// releases up to 0.2.0 unpacked a snapshot into "received-". A store's number never reaches 8 digits, unlike the
// date in an operator's copy, store-20260131.
var ownName = regexp.MustCompile(`^(CURRENT|CURRENT\.tmp|whole|store-\d{6,7}|(sending|received)-\d{6,})$`)

// ForeignNames returns the names in the state directory dir that onced does not write.
func ForeignNames(dir string) []string {
	names, _ := defaultDisk().Names(dir) // Open reports a directory that cannot be read
	return slices.DeleteFunc(names, ownName.MatchString)
}

// current is the content of the file CURRENT.
type current struct {
	Store     uint64 `json:"store"`     // its number
	Installed uint64 `json:"installed"` // the log index of the snapshot that it came from, or 0
}

func (s *State) storeDir(number uint64) string {
	return filepath.Join(s.dir, fmt.Sprintf("%s%06d", storePrefix, number))
}

// readCurrent reads CURRENT. A new directory has neither that file nor a store, and begins with store 1.
func (s *State) readCurrent() (c current, err error) {
	names, _ := s.disk.Names(s.dir)
	hasStores := slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, storePrefix) })
	data, err := s.disk.ReadFile(filepath.Join(s.dir, currentFile))
	if errors.Is(err, fs.ErrNotExist) {
		if hasStores {
			return c, fmt.Errorf("%w: there are stores, but the file %s is missing", store.ErrCorrupt, currentFile)
		}
		return current{Store: 1}, nil
	}
	if err != nil {
		return c, err
	}
	if err := json.Unmarshal(data, &c); err != nil {
		return c, fmt.Errorf("%w: file %s: %w", store.ErrCorrupt, currentFile, err)
	}
	// A new node may have been killed after it wrote CURRENT, and before it created store 1. Any
	// other missing store is damage.
	if (c.Store != 1 || hasStores) && !slices.Contains(names, filepath.Base(s.storeDir(c.Store))) {
		return c, fmt.Errorf("%w: file %s: there is no store %d", store.ErrCorrupt, currentFile, c.Store)
	}
	return c, nil
}

func (s *State) writeCurrent(c current) error {
	data, _ := json.Marshal(c) // numbers can always be encoded
	return s.disk.WriteFile(filepath.Join(s.dir, currentFile), append(data, '\n'))
}

// removeLeftovers removes the other stores and the copies that a killed process may have left. In a new
// directory it writes CURRENT, before there is a store.
func (s *State) removeLeftovers(c current) error {
	names, err := s.disk.Names(s.dir)
	if err != nil {
		return err
	}
	keep := filepath.Base(s.storeDir(c.Store))
	var oldStores []string
	for _, name := range names {
		switch {
		case name == currentFile, name == keep, !ownName.MatchString(name):
		case strings.HasPrefix(name, storePrefix):
			oldStores = append(oldStores, name)
		default:
			if err := s.disk.Remove(filepath.Join(s.dir, name)); err != nil {
				return err
			}
		}
	}
	if len(oldStores) == 0 && slices.Contains(names, currentFile) {
		return nil
	}
	// CURRENT may have been read from the kernel's memory, and not be on disk yet. After a power
	// cut an old CURRENT would then name a store that is removed here.
	err = s.writeCurrent(c)
	for _, name := range oldStores {
		if err == nil {
			err = s.disk.Remove(filepath.Join(s.dir, name))
		}
	}
	return err
}

// Restore implements raft.FSM. It replaces the whole state by the snapshot that was received last.
// The new state is on disk when Restore returns. If Restore fails, the old state stays in use.
// There is one exception: if CURRENT could not be written, the node stops, as it is unknown which
// store a restart would open.
//
// This is how a snapshot of the leader gets here, if the current store is store-000001:
//
//  1. A sink (snapshot.go) unpacks the snapshot into the directory store-000002, and checks it.
//  2. Restore opens that.
//  3. CURRENT names store 2. From now on a restart opens that one.
//  4. Reads and new entries go to store 2. Store 1 is removed once nobody reads it.
//
// Restore ignores its argument, because the sink has already read the snapshot. If the process is
// killed, Open removes all stores but the one in CURRENT.
func (s *State) Restore(io.ReadCloser) error {
	s.applying.Lock()
	defer s.applying.Unlock()
	s.mu.Lock()
	number := s.received.store
	s.mu.Unlock()
	next, err := s.openStore(number)
	if err != nil {
		return errors.Join(fmt.Errorf("restore snapshot: %w", err), s.disk.Remove(s.storeDir(number)))
	}
	installed := next.machine.Meta().AppliedIndex
	if err := s.writeCurrent(current{Store: number, Installed: installed}); err != nil {
		// It is unknown whether the new CURRENT is on disk.
		err = errors.Join(fmt.Errorf("restore snapshot: %w", err), next.data.Close())
		s.fail(err)
		return err
	}
	s.switchTo(next, installed)
	return nil
}

// switchTo makes next the live store. The previous one is closed and removed once nobody reads it.
func (s *State) switchTo(next *openedStore, installed uint64) {
	s.mu.Lock()
	old := s.live
	s.live, s.installed = next, installed
	s.damaged.Store(next.damaged)
	s.mu.Unlock()
	s.noteApplied(next.machine.Meta())
	s.installs.Add(1)
	if s.opts.OnInstall != nil {
		s.opts.OnInstall(installed)
	}
	if old == nil {
		return
	}
	// Do not wait here until the old store is unused. A backup may be reading all of it, which
	// takes long, and raft neither votes nor takes entries until Restore returns.
	s.oldStores.Go(func() {
		old.users.Wait()
		if err := errors.Join(old.data.Close(), s.disk.Remove(s.storeDir(old.number))); err != nil {
			s.opts.Log.Warn("the store that a snapshot replaced could not be deleted: the next start deletes it", "error", err)
		}
	})
}

// CheckLog returns an error if log does not belong to the state. Otherwise raft would panic, or
// apply nothing, or apply entries that do not follow. Call it before raft starts. If a snapshot
// was installed, and the process was killed before raft removed the old log, CheckLog empties it.
func (s *State) CheckLog(log raft.LogStore) error {
	applied := s.applied.Load()
	s.mu.RLock()
	end := End{applied.index, applied.term, s.installed}
	s.mu.RUnlock()
	if replaced, err := end.CheckLog(log); !replaced {
		return err
	}
	return emptyLog(log)
}

// End is the last log entry that a state contains.
type End struct {
	Index, Term uint64
	installed   uint64 // as in current
}

// CheckLog is State.CheckLog, but only reports a log that an installed snapshot has replaced.
func (e End) CheckLog(log raft.LogStore) (replaced bool, err error) {
	if e.Index == 0 {
		return false, nil
	}
	wrong, err := mismatch(log, e.Index, e.Term)
	switch {
	case err != nil:
		return false, fmt.Errorf("check log: %w", err)
	case wrong == "":
		return false, nil
	case e.installed == e.Index && wrong != beginsTooLate: // nothing was applied since then
		return true, nil
	}
	return false, fmt.Errorf("the log does not match the state, which has applied entry %d of term %d: %s. One of them was lost, or replaced by an old copy: put the right one back, or remove this node, and start it in an empty directory with --join or its --peers: see \"A disk is lost\" in docs/runbook.md", e.Index, e.Term, wrong)
}

// beginsTooLate is the mismatch that no installation leaves. If the state ends with entry 50, and the log begins
// with entry 80, the state had reached entry 79 when the log was trimmed. So it is an old copy.
const beginsTooLate = "the log lacks the entry after it"

// mismatch says why log does not belong to a state that ends with the entry at index. It returns
// "" if it does.
func mismatch(log raft.LogStore, index, term uint64) (string, error) {
	last, err := log.LastIndex()
	if err != nil {
		return "", err
	}
	if last < index {
		return fmt.Sprintf("the log ends with entry %d", last), nil
	}
	var entry raft.Log
	err = log.GetLog(index, &entry)
	switch {
	case err == nil && entry.Term != term:
		return fmt.Sprintf("the log has that entry of term %d", entry.Term), nil
	case err == nil:
		return "", nil
	case !errors.Is(err, raft.ErrLogNotFound):
		return "", err
	}
	// The entry was compacted away. Then the next one must be there.
	if err = log.GetLog(index+1, &entry); errors.Is(err, raft.ErrLogNotFound) {
		return beginsTooLate, nil
	}
	return "", err
}

func emptyLog(log raft.LogStore) error {
	last, err := log.LastIndex()
	if err == nil {
		err = log.DeleteRange(1, last)
	}
	if err != nil {
		return fmt.Errorf("empty the log that an installed snapshot replaces: %w", err)
	}
	return nil
}
