package state

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/onced/onced/fsm/store"
	"github.com/onced/onced/internal/tests/released"
)

// loadingDisk is a disk whose stores are loaded once the channel loaded is closed.
type loadingDisk struct {
	Disk
	loaded chan struct{}
}

type loadingStore struct {
	Store
	loaded chan struct{}
}

func (d loadingDisk) Open(path string, o StoreOptions) (Store, error) {
	s, err := d.Disk.Open(path, o)
	return loadingStore{s, d.loaded}, err
}

func (s loadingStore) Loaded() <-chan struct{}  { return s.loaded }
func (s loadingStore) Loading() (read, all int) { return 3, 7 }

func TestNothingIsAppliedOrReadBeforeTheStoreHasLoaded(t *testing.T) {
	for name, closes := range map[string]bool{"it loads": false, "the node stops": true} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "state")
			synctest.Test(t, func(t *testing.T) {
				o, loaded, closed := options(t), make(chan struct{}), make(chan struct{})
				o.Disk, o.Closed = loadingDisk{o.Disk, loaded}, closed
				s, err := Open(dir, o)
				check(t, err)
				if loads, read, all := s.Loading(); !loads || read != 3 || all != 7 {
					t.Errorf("it loads: %v, and has read %d of %d parts", loads, read, all)
				}
				if _, err := s.Lookup("default", "create-3"); !errors.Is(err, ErrLoading) {
					t.Errorf("a read says %v", err)
				}
				if _, err := s.Copy(nil); !errors.Is(err, ErrLoading) {
					t.Errorf("a copy says %v", err)
				}
				applied := make(chan []any)
				go func() { applied <- s.ApplyBatch(journal(t, 1, 3)) }()
				synctest.Wait()
				wantApplied(t, s, 0)
				if closes {
					close(closed)
				} else {
					close(loaded)
				}
				responses := <-applied
				if closes {
					if _, err := s.Snapshot(); err == nil {
						t.Error("a snapshot contains entries that were not applied")
					}
					close(loaded)
				} else if wantApplied(t, s, 3); responses[2] == nil {
					t.Error("an entry was applied and has no response")
				}
				check(t, s.Close())
			})
		})
	}
}

func wantHash(t *testing.T, s *State, want string) {
	t.Helper()
	got, _, err := s.HashWithMeta()
	check(t, err)
	if hex.EncodeToString(got[:]) != want {
		t.Errorf("the state has hash %x, want %s", got, want)
	}
}

func TestTheStateOfEachReleaseOpensWhole(t *testing.T) {
	for _, was := range released.AllData(t) {
		t.Run(was.Name, func(t *testing.T) { wantHash(t, openState(t, filepath.Join(was.Unpack(t), "state")), was.Hash) })
	}
}

// The snapshot is from a node that keeps row files.
func TestASnapshotOfTheReleaseIsInstalled(t *testing.T) {
	was := released.DataOf(t, "0.1.0")
	storeDir := filepath.Join(was.Unpack(t), "state", "store-000001")
	copied, _, err := inspect(Files(store.PebbleOptions{}), storeDir, nil)
	check(t, err)
	sent, _, err := pack(storeDir)
	check(t, err)
	content, err := io.ReadAll(sent)
	check(t, errors.Join(err, sent.Close()))
	target := openState(t, filepath.Join(t.TempDir(), "state"))
	target.ApplyBatch(journal(t, 1, 20))
	received, err := deliver(target, describe(currentID, copied), content)
	check(t, err)
	check(t, restore(target, received))
	wantHash(t, target, was.Hash)
	check(t, Load(filepath.Join(t.TempDir(), "restored"), bytes.NewReader(content)))
}
