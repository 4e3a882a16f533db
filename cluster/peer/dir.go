package peer

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/onced/onced/internal/durable"
	"github.com/onced/onced/internal/limits"
)

const (
	lockName        = "lock"
	identityName    = "identity.json"
	identityVersion = 1
)

// identity is the content of identity.json. It says which node and which cluster a data directory
// belongs to.
type identity struct {
	Version     int    `json:"version"`
	NodeID      string `json:"node_id"`
	Incarnation tag    `json:"incarnation"` // random, so peers notice if the directory is replaced
	// Seed is the SHA-256, in hex, of the backup that the directory began with, or "" (seed.go).
	Seed   string `json:"seed,omitempty"`
	roster        // empty until the node belongs to a cluster
	// Joined is set if a running cluster admitted the node, and not if the node helped to form it.
	Joined bool `json:"joined"`
}

// Dir is a node's data directory. It keeps other processes out, and stores the node's identity.
type Dir struct {
	path string // or its name, if it is not on disk
	keep Keeper

	mu sync.Mutex
	id identity
}

// Keeper stores the identity of a data directory.
type Keeper interface {
	// Save replaces what was stored. The data is on disk when Save returns.
	Save(data []byte) error
	// Close releases it for other processes.
	Close() error
}

// fileKeeper stores an identity in the file identity.json of the data directory path.
type fileKeeper struct {
	path     string
	*os.File // the lock file, which keeps a second process out until it is closed
}

func (k fileKeeper) Save(data []byte) error {
	return durable.WriteFile(filepath.Join(k.path, identityName), data)
}

// NewDir returns a data directory that is not on disk, as in the simulation (tools/chaos). saved
// is what keep was last given to save, or nil for a new directory.
func NewDir(name, nodeID string, saved []byte, keep Keeper) (*Dir, error) {
	d := &Dir{path: name, keep: keep}
	var err error
	if saved == nil {
		d.id = newIdentity(nodeID)
		err = save(keep, d.id)
	} else {
		d.id, err = parseIdentity(saved)
	}
	if err == nil && d.id.NodeID != nodeID {
		err = fmt.Errorf("it belongs to node %s, not to %s", d.id.NodeID, nodeID)
	}
	if err != nil {
		return nil, fmt.Errorf("open data directory %s: %w", name, err)
	}
	return d, nil
}

// OpenDir opens the data directory at path for the node nodeID, and locks it. A missing directory
// is created, and an empty one gets a new identity. OpenDir fails at once if another process uses
// the directory, or if it belongs to another node.
func OpenDir(path, nodeID string) (*Dir, error) {
	if !limits.IsName(nodeID) {
		return nil, fmt.Errorf("open data directory %s: node id %q: %s", path, nodeID, IDRule)
	}
	if err := makePrivate(path); err != nil {
		return nil, fmt.Errorf("open data directory %s: %w", path, err)
	}
	lock, err := takeLock(path)
	if err != nil {
		return nil, err
	}
	id, err := loadIdentity(path, nodeID)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open data directory %s: %w", path, err), lock.Close())
	}
	return &Dir{path: path, keep: fileKeeper{path, lock}, id: id}, nil
}

// LockStopped keeps other processes out of the data directory of a stopped node, for a backup. That needs no
// identity, so a missing or damaged one is no error.
func LockStopped(path string) (io.Closer, error) {
	lock, err := takeLock(path)
	if err != nil {
		return nil, err
	}
	data, _ := os.ReadFile(filepath.Join(path, identityName))
	if id, err := parseIdentity(data); err == nil && !id.formed() {
		return nil, errors.Join(fmt.Errorf("back up %s: its node was never part of a cluster, so it has no keys of its own", path), lock.Close())
	}
	return lock, nil
}

// makePrivate creates path if it is missing, and lets only its owner enter. If the directory
// belongs to another user, as the mount point of a volume often does, its mode does not change.
func makePrivate(path string) error {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		if err := makeDirs(path); err != nil {
			return fmt.Errorf("it cannot be made: %w: name another with --data-dir", withoutPath(err))
		}
		info, err = os.Stat(path)
	}
	switch {
	case err != nil:
		return fmt.Errorf("%w: name another with --data-dir", withoutPath(err))
	case !info.IsDir():
		return errors.New("it is not a directory: name another with --data-dir")
	case info.Mode().Perm()&0o077 == 0:
		return nil
	}
	if err := os.Chmod(path, 0o700); err != nil && !errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("others may read it (mode %#o) and its mode cannot be changed (%w): make it this user's own, mode 0700, or name another with --data-dir", info.Mode().Perm(), withoutPath(err))
	}
	return nil
}

// makeDirs creates path and its missing parents, all on disk when it returns.
func makeDirs(path string) error {
	parent := filepath.Dir(path)
	if _, err := os.Stat(parent); errors.Is(err, fs.ErrNotExist) {
		if err := makeDirs(parent); err != nil {
			return err
		}
	}
	return durable.MakeDir(path)
}

// withoutPath returns err without the path, because the caller names it.
func withoutPath(err error) error {
	if p, ok := errors.AsType[*fs.PathError](err); ok {
		return p.Err
	}
	return err
}

// takeLock locks the directory against other processes. The kernel releases the lock when
// this process ends, even if it is killed.
func takeLock(path string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(path, lockName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open data directory %s: it cannot be written: %w: give it to this user, or name another with --data-dir", path, withoutPath(err))
	}
	err = flock(f)
	if errors.Is(err, syscall.EAGAIN) {
		err := fmt.Errorf("data directory %s is in use by %s: stop that one, or name another directory with --data-dir", path, lockHolder(f))
		return nil, errors.Join(err, f.Close())
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("lock data directory %s: %w", path, err), f.Close())
	}
	// The pid is only for the error message of the next process.
	if err := f.Truncate(0); err == nil {
		_, _ = f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0)
	}
	return f, nil
}

func lockHolder(lock io.ReaderAt) string {
	b := make([]byte, 20)
	n, _ := lock.ReadAt(b, 0)
	pid, err := strconv.Atoi(strings.TrimSpace(string(b[:n])))
	if err != nil {
		return "another process"
	}
	return fmt.Sprintf("process %d", pid)
}

// OtherNodeError is the error for the directory of a node with another id.
type OtherNodeError struct{ Owner, Asked string }

func (e *OtherNodeError) Error() string {
	return fmt.Sprintf("it belongs to node %s, not to %s: start with --node-id %s, or name another directory with --data-dir", e.Owner, e.Asked, e.Owner)
}

func loadIdentity(path, nodeID string) (identity, error) {
	file := filepath.Join(path, identityName)
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return createIdentity(path, nodeID)
	}
	if err != nil {
		return identity{}, fmt.Errorf("read %s: %w", identityName, withoutPath(err))
	}
	id, err := parseIdentity(data)
	if err != nil {
		return identity{}, fmt.Errorf("%s is damaged (%w): restore that file, or remove this node from the cluster, and start it in an empty directory with --join or its --peers: see \"A disk is lost\" in docs/runbook.md", identityName, err)
	}
	if id.NodeID != nodeID {
		return identity{}, &OtherNodeError{Owner: id.NodeID, Asked: nodeID}
	}
	if info, err := os.Stat(file); err == nil && info.Mode().Perm()&0o077 != 0 {
		if err := os.Chmod(file, 0o600); err != nil {
			return identity{}, fmt.Errorf("make %s private: %w", identityName, withoutPath(err))
		}
	}
	return id, nil
}

// createIdentity gives an empty directory its identity. It refuses a directory that has data but
// no identity. With a new Incarnation, peers would take the node for one that has never voted.
func createIdentity(path, nodeID string) (identity, error) {
	entries, err := os.ReadDir(path)
	if err != nil {
		return identity{}, withoutPath(err)
	}
	for _, e := range entries {
		if e.Name() == restoringDir {
			return identity{}, errors.New("a restore into it was cut short: run onced restore again")
		}
		if e.IsDir() && e.Name() != "lost+found" && !strings.HasPrefix(e.Name(), ".") {
			return identity{}, fmt.Errorf("it holds %s and no %s: name a directory of onced, or an empty one, with --data-dir. If a restore into it was cut short, run onced restore again", e.Name(), identityName)
		}
	}
	id := newIdentity(nodeID)
	return id, save(fileKeeper{path: path}, id)
}

func newIdentity(nodeID string) identity {
	id := identity{Version: identityVersion, NodeID: nodeID}
	rand.Read(id.Incarnation[:])
	return id
}

func save(to Keeper, id identity) error {
	data, _ := json.MarshalIndent(id, "", "  ") // an identity can always be encoded
	return to.Save(append(data, '\n'))
}

func parseIdentity(data []byte) (id identity, err error) {
	if err := decodeStrictly(data, &id); err != nil {
		return identity{}, err
	}
	switch {
	case id.Version != identityVersion:
		return identity{}, fmt.Errorf("it has version %d, this program knows %d", id.Version, identityVersion)
	case !limits.IsName(id.NodeID):
		return identity{}, fmt.Errorf("%q is not a node id", id.NodeID)
	case id.Incarnation == tag{}:
		return identity{}, errors.New("it has no incarnation")
	case !validSeed(id.Seed), id.Joined && id.Seed != "": // a node that joins gets its content from the leader
		return identity{}, errors.New("its seed is none that it can have")
	case !id.formed() && (len(id.Nodes) > 0 || id.Index > 0 || id.Joined):
		return identity{}, errors.New("it has a roster and no cluster id")
	case !id.formed():
		return id, nil
	}
	if err := id.check(); err != nil { // checks the roster
		return identity{}, err
	}
	return id, id.checkNamedIn(id.roster)
}

// checkNamedIn returns an error unless r has a node with this node id and incarnation.
func (id identity) checkNamedIn(r roster) error {
	n, ok := r.node(id.NodeID)
	if !ok {
		return fmt.Errorf("the roster does not name %s", id.NodeID)
	}
	if n.Incarnation != id.Incarnation {
		return fmt.Errorf("the roster knows %s by another data directory", id.NodeID)
	}
	return nil
}

// decodeStrictly decodes one JSON value. It refuses unknown fields, and anything after the value.
func decodeStrictly(data []byte, into any) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return fmt.Errorf("decode: %w", err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("decode: bytes follow the end")
	}
	return nil
}

// Incarnation returns the random number that identifies the directory.
func (d *Dir) Incarnation() []byte { return d.identity().Incarnation.bytes() }

func (d *Dir) identity() identity {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.id
}

// bind stores r, the roster of the node's first cluster. From then on the directory belongs to
// that cluster permanently. bind refuses a roster that lacks this node id and incarnation.
func (d *Dir) bind(r roster, joined bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.id.Cluster == r.Cluster {
		return nil
	}
	if d.id.formed() {
		return fmt.Errorf("bind data directory %s to cluster %s: it belongs to cluster %s", d.path, r.Cluster, d.id.Cluster)
	}
	if err := d.id.checkNamedIn(r); err != nil {
		return fmt.Errorf("bind data directory %s: %w", d.path, err)
	}
	next := d.id
	next.roster, next.Joined = r, joined
	if err := save(d.keep, next); err != nil {
		return fmt.Errorf("bind data directory %s: %w", d.path, err)
	}
	d.id = next
	return nil
}

// updateRoster stores r, if it is newer than the stored roster. After a crash the replicated
// state may be older than r, and the node must still know whom to reach. A roster
// without this directory is not stored: the node was removed, and its peers will say so.
func (d *Dir) updateRoster(r roster) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	newer := r.Cluster == d.id.Cluster && r.Index > d.id.Index
	if !newer || slices.Equal(r.Nodes, d.id.Nodes) || d.id.checkNamedIn(r) != nil {
		return nil
	}
	next := d.id
	next.roster = r
	if err := save(d.keep, next); err != nil {
		return fmt.Errorf("store node table in %s: %w", d.path, err)
	}
	d.id = next
	return nil
}

// Close releases the directory for other processes.
func (d *Dir) Close() error {
	if err := d.keep.Close(); err != nil && !errors.Is(err, os.ErrClosed) {
		return fmt.Errorf("release data directory %s: %w", d.path, err)
	}
	return nil
}
