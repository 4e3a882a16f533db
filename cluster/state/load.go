package state

import (
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
)

// A backup becomes the state of a new cluster in two steps. `onced restore` calls Load for each node.
// Once these nodes have started and found each other, each calls InitCluster.

// Index and term of the first entry of every cluster. It has raft's configuration: the list of nodes.
const (
	foundingIndex = 1
	foundingTerm  = 1
)

// Load makes dir the state of a node of a new cluster, from the snapshot stream of a backup. It
// leaves out what belongs to the cluster that the backup is from. When Load returns, everything
// is checked and on disk. After an error the caller must remove dir.
func Load(dir string, stream io.Reader) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("load state: %w", err)
		}
	}()
	s := &State{dir: dir, disk: defaultDisk()}
	if err := s.disk.MakeDir(dir); err != nil {
		return err
	}
	c := current{Store: 1, Installed: foundingIndex} // the backup counts as a snapshot at entry 1
	if err := s.disk.Unpack(stream, s.storeDir(c.Store)); err != nil {
		return err
	}
	// Check all keys before anything is written. Unlike inspect, accept a damaged Bloom filter, which a backup by
	// release 0.15.0 or older may have: it may be the only copy, and its keys can be salvaged once it is restored.
	verify := func(_ Store, m *fsm.Machine) error { return m.Verify(nil) }
	if err := withMachine(s.disk, s.storeDir(c.Store), forCheck, verify); err != nil {
		return err
	}
	err = withMachine(s.disk, s.storeDir(c.Store), StoreOptions{}, func(data Store, m *fsm.Machine) error {
		if err := m.Reseat(); err != nil { // forgets the old cluster, its nodes and its log
			return err
		}
		return data.Sync()
	})
	if err != nil {
		return err
	}
	return s.writeCurrent(c) // the file CURRENT names the store that the node will open
}

// InitCluster completes a state that Load has made, once the new cluster has formed. It applies
// the configuration of the new cluster as entry 1. If the state has applied an entry already, it
// changes nothing.
//
// Entry 1 goes straight into the state of each node, and never into a log. The reason is that no log
// entry has the restored keys. If the log began at 1, a node that is added later would get only the log,
// and miss those keys. As it begins at 2, raft must send that node a snapshot, which has them.
func (s *State) InitCluster(configuration raft.Configuration) error {
	if s.Applied() > 0 {
		return nil
	}
	s.mu.RLock()
	installed := s.installed
	s.mu.RUnlock()
	if err := checkLoaded(installed, s.Meta()); err != nil {
		return fmt.Errorf("found cluster: %w", err)
	}
	entry := fsm.LogEntry{Index: foundingIndex, Term: foundingTerm, Configuration: raft.EncodeConfiguration(configuration)}
	const asIfFromRaft = true // Applied counts only such entries, and must return 1 from now on
	_, err := s.apply([]fsm.LogEntry{entry}, asIfFromRaft)
	if err == nil {
		err = s.sync()
	}
	if err != nil {
		return fmt.Errorf("found cluster: %w", err)
	}
	return nil
}

// checkLoaded returns an error unless Load has made a state that has applied nothing yet. installed is as in
// current. A new store has the fence 0, and Load leaves at least 1, in every release and for an empty backup too.
func checkLoaded(installed uint64, meta *fsm.Meta) error {
	if installed != foundingIndex || meta.Fence == 0 {
		return fmt.Errorf("%w: the content that was restored is missing: put it back. Otherwise restore the backup again, into an empty directory, or, if the cluster has run since, see \"A disk is lost\" in docs/runbook.md", store.ErrCorrupt)
	}
	return nil
}
