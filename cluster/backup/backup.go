// Package backup writes, checks and restores backups. It needs no running node.
//
// A backup is one file with a copy of the replicated state. Write writes it, and Restore makes a node
// of a new cluster from it. Its format is:
//
//	"onced-backup 1\n"
//	length  4 bytes, big endian, of the head
//	head    JSON Info
//	state   head.StateSize bytes, as a snapshot is streamed between nodes
//	sum     SHA-256 of everything before it
package backup

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"path/filepath"
	"time"

	"github.com/onced/onced/cluster/datadir"
	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
)

const magic = "onced-backup 1\n"

// Info describes a backup.
type Info struct {
	Size      int64     `json:"-"`            // bytes of the file
	ClusterID string    `json:"cluster_id"`   // the cluster that it was taken from
	Index     uint64    `json:"index"`        // the last log entry in it
	Term      uint64    `json:"term"`         // of that entry
	Time      time.Time `json:"cluster_time"` // cluster time then
	StateSize int64     `json:"size"`
	Tokens    []string  `json:"tokens,omitempty"` // their names: after a restore, these are valid, and no others
	// Backups of releases up to 0.3.0 have neither of these.
	Records      *status.Records `json:"records,omitempty"`
	FeatureLevel uint32          `json:"feature_level,omitempty"`
	// Lost is set if the backup has only the readable part of a damaged data directory (SalvageStopped).
	Lost *Lost `json:"lost,omitempty"`
}

// Lost sums up a Damage.
type Lost struct {
	Blocked   int   `json:"blocked_keys"`
	Unnamed   int64 `json:"unnamed_keys"`
	Resources int64 `json:"resources"`
	// LaterWrites is set if the node's log may have had entries after Info.Index.
	LaterWrites bool `json:"later_writes,omitempty"`
}

// MaxHead bounds the bytes of a backup's head, which has at most 10,000 names of tokens.
const MaxHead = 4 << 20

// Write writes a backup of s. Before the first byte it checks all keys, and reports that to progress, which may be nil.
func Write(s *state.State, w io.Writer, progress fsm.Progress) error {
	return write(s, nil, w, progress)
}

func write(s *state.State, lost *Lost, w io.Writer, progress fsm.Progress) error {
	c, err := s.Copy(progress)
	if err != nil {
		return fmt.Errorf("back up: %w", err)
	}
	defer c.Content.Close()
	var tokens []string
	for _, t := range c.Tokens {
		tokens = append(tokens, t.Name)
	}
	level := c.Meta.FeatureLevel
	if lost != nil { // earlier releases would take the retry of a lost key for another request, so they must refuse it
		level = max(level, fsm.DeleteLevel)
	}
	head, err := json.Marshal(Info{
		ClusterID: status.FormatID(c.Meta.ClusterId), Index: c.Meta.AppliedIndex, Term: c.Meta.AppliedTerm,
		Time: time.UnixMilli(c.Meta.Time).UTC(), StateSize: c.Size, Tokens: tokens,
		Records: new(status.RecordsOf(c.Meta)), FeatureLevel: level, Lost: lost,
	})
	if err != nil {
		return fmt.Errorf("encode head: %w", err)
	}
	start := append(binary.BigEndian.AppendUint32([]byte(magic), uint32(len(head))), head...)
	sum := sha256.New()
	if _, err := io.CopyN(io.MultiWriter(w, sum), io.MultiReader(bytes.NewReader(start), c.Content), int64(len(start))+c.Size); err != nil {
		return fmt.Errorf("write backup: %w", err)
	}
	if _, err := w.Write(sum.Sum(nil)); err != nil {
		return fmt.Errorf("write backup: %w", err)
	}
	return nil
}

// Restore turns dataDir, which must be missing or empty, into the data directory of a node of a new
// cluster, with the content of a backup. Restore the same backup for each node that forms the
// cluster: nodes with different content refuse each other. If Restore fails, it leaves nothing
// behind.
func Restore(dataDir, nodeID string, file io.Reader) (Info, error) {
	b, err := open(file)
	if err != nil {
		return Info{}, err
	}
	// CreateSeeded removes a state that has no identity beside it, as the leftover of a killed restore.
	if names := state.ForeignNames(filepath.Join(dataDir, datadir.StateDir)); len(names) > 0 {
		return Info{}, peer.NotEmptyError(dataDir, filepath.Join(datadir.StateDir, names[0]))
	}
	err = peer.CreateSeeded(dataDir, nodeID, datadir.StateDir, func(dir string) ([sha256.Size]byte, error) {
		err := state.Load(dir, b.state)
		sum, damage := b.finish() // also if Load failed: damage would explain why
		return sum, cmp.Or(damage, err)
	})
	return b.info, err
}

// Check reads a whole backup, and fails if it is damaged or of a later release.
func Check(file io.Reader) (Info, error) {
	b, err := open(file)
	if err != nil {
		return Info{}, err
	}
	_, err = b.finish()
	return b.info, err
}

// ReadHead describes a backup from its beginning alone, and so does not check it.
func ReadHead(start io.Reader) (Info, error) {
	b, err := open(start)
	if err != nil {
		return Info{}, err
	}
	return b.info, nil
}

// ErrNoBackup is the error for a file that does not begin as a backup does.
var ErrNoBackup = errors.New("not a backup")

var errDamaged = errors.New("it is corrupt or truncated: its checksum is wrong")

// reader reads a backup in one pass, so it may come from a pipe. Nothing in it can be trusted
// until finish has succeeded.
type reader struct {
	info  Info
	state io.Reader // each read also feeds sum
	sum   hash.Hash
	file  io.Reader
}

// open reads a backup up to its state.
func open(file io.Reader) (*reader, error) {
	b := &reader{sum: sha256.New(), file: file}
	summed := io.TeeReader(file, b.sum)
	start, err := io.ReadAll(io.LimitReader(summed, int64(len(magic)+4)))
	length, isBackup := bytes.CutPrefix(start, []byte(magic))
	switch {
	case err != nil:
		return nil, fmt.Errorf("read backup: %w", err)
	case len(start) == 0:
		return nil, fmt.Errorf("it is empty, and %w", ErrNoBackup)
	case !isBackup:
		return nil, fmt.Errorf("it is %w of onced, or one of a later release", ErrNoBackup)
	case len(length) < 4 || binary.BigEndian.Uint32(length) > MaxHead:
		return nil, errDamaged
	}
	text, err := io.ReadAll(io.LimitReader(summed, int64(binary.BigEndian.Uint32(length))))
	switch {
	case err != nil:
		return nil, fmt.Errorf("read backup: %w", err)
	case json.Unmarshal(text, &b.info) != nil:
		return nil, errDamaged
	case b.info.FeatureLevel > fsm.FeatureLevel:
		return nil, fmt.Errorf("it is from a later release, with feature level %d, and this release has %d: use the release that made it", b.info.FeatureLevel, fsm.FeatureLevel)
	}
	b.state = io.LimitReader(summed, b.info.StateSize)
	b.info.Size = int64(len(start)+len(text)+sha256.Size) + b.info.StateSize
	return b, nil
}

// finish reads the rest of the backup, and returns its checksum if that is right.
func (b *reader) finish() (sum [sha256.Size]byte, err error) {
	if _, err := io.Copy(io.Discard, b.state); err != nil {
		return sum, fmt.Errorf("read backup: %w", err)
	}
	end, err := io.ReadAll(io.LimitReader(b.file, sha256.Size+1)) // one byte more must not follow
	if err != nil {
		return sum, fmt.Errorf("read backup: %w", err)
	}
	if !bytes.Equal(end, b.sum.Sum(nil)) {
		return sum, errDamaged
	}
	return [sha256.Size]byte(end), nil
}
