//go:build !wasip1

package logstore

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	boltdb "github.com/hashicorp/raft-boltdb/v2"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
)

// StateEnd is the last log entry that a state contains.
type StateEnd struct {
	Index, Term uint64
	// Installed is set if a snapshot ended there. The log may then be empty, or still be the one that the
	// snapshot has replaced.
	Installed bool
}

var errOtherLog = errors.New("it does not match the store")

// ReadStopped visits the consecutive entries after end, in the log of a stopped node. It changes no file,
// whereas Open repairs and deletes some, and it reads a damaged log as far as it can. If the state ends with
// entry 100, and entries 40 and 150 are damaged, it visits 101 to 149.
//
// damage says why the log may have had more entries. err is the error of visit.
func ReadStopped(dir string, end StateEnd, visit func(*raft.Log) error) (damage, err error) {
	r := &stoppedReader{dir: dir, file: dir, end: end, last: end.Index, term: end.Term, visit: visit}
	var m highWater
	data, highWaterErr := os.ReadFile(filepath.Join(dir, highWaterFile))
	if highWaterErr == nil {
		highWaterErr = m.decode(bytes.NewReader(data))
	}
	if m.kind == boltKind || exists(dir, boltFile) {
		damage = r.readBolt()
	} else {
		damage = r.readSegments(m.index)
	}
	switch {
	case r.visitErr != nil:
		return nil, r.visitErr
	case errors.Is(damage, errOtherLog) && end.Installed:
		return nil, nil
	case damage != nil:
	case highWaterErr != nil:
		return fmt.Errorf("the end of the Raft log is unknown: %w", highWaterErr), nil
	case r.last < max(m.index, r.highest): // after a power cut, the high-water index may be behind the log
		damage = fmt.Errorf("entry %d is missing or damaged, and the log had reached entry %d", r.last+1, max(m.index, r.highest))
	case r.last == 0:
		damage = errors.New("it is empty")
	case !r.reachesState && !end.Installed:
		damage = fmt.Errorf("it ends before entry %d, which the store has", end.Index)
	default:
		return nil, nil
	}
	return fmt.Errorf("the Raft log is incomplete: %s: %w", r.file, damage), nil
}

type stoppedReader struct {
	dir, file    string // file is the one that was read last
	end          StateEnd
	last, term   uint64 // of the entry that was visited last, or of end
	highest      uint64 // of the intact entries that follow a gap
	reachesState bool   // the log has the state's last entry, or the next one
	visit        func(*raft.Log) error
	visitErr     error
}

// offer takes an intact entry, and visits it if it is the next one.
func (r *stoppedReader) offer(entry *raft.Log) error {
	switch {
	case entry.Index == r.end.Index && !r.reachesState:
		if r.reachesState = true; entry.Term != r.end.Term {
			return fmt.Errorf("%w, which has entry %d of term %d, not %d", errOtherLog, entry.Index, r.end.Term, entry.Term)
		}
	case entry.Index == r.last+1 && entry.Term >= r.term:
		r.last, r.term, r.reachesState = entry.Index, entry.Term, true
		r.visitErr = r.visit(entry)
	case entry.Index > r.last && entry.Term >= r.term:
		r.highest = max(r.highest, entry.Index)
	}
	return r.visitErr
}

func (r *stoppedReader) readBolt() error {
	r.file = filepath.Join(r.dir, boltFile)
	return guard(func() error {
		if err := checkBolt(r.file); err != nil {
			return err
		}
		db, err := boltdb.New(boltdb.Options{Path: r.file, BoltOptions: &bbolt.Options{ReadOnly: true, Timeout: time.Second}})
		if err != nil {
			return err
		}
		defer db.Close() // only read
		last, err := db.LastIndex()
		for index := r.end.Index; index <= last && err == nil; index++ {
			var entry raft.Log
			if db.GetLog(index, &entry) == nil && verify(&entry, index) == nil {
				err = r.offer(&entry)
			} else if index > r.end.Index {
				err = fmt.Errorf("entry %d is missing or damaged", index)
			}
		}
		return err
	})
}

// readSegments reads raft-wal's files. reached is the high-water index.
func (r *stoppedReader) readSegments(reached uint64) error {
	segments := findSegments(r.dir)
	for i, info := range segments {
		// Entries that a leader has overwritten stay in their file. The new ones begin a later segment.
		until := uint64(math.MaxUint64)
		for _, later := range segments[i+1:] {
			until = min(until, later.BaseIndex)
		}
		if until <= max(r.end.Index, info.MinIndex) {
			continue
		}
		if info.MinIndex > r.last+1 && (i > 0 || reached > 0) { // an emptied log has one segment, which may begin anywhere
			return fmt.Errorf("entry %d is missing or damaged", r.last+1)
		}
		r.file = filepath.Join(r.dir, segment.FileName(info))
		data, err := os.ReadFile(r.file) // after an error, data is what came before it
		if err := r.scan(data, info.MinIndex, until); err != nil {
			return err
		}
		switch {
		case r.last+1 >= until: // it had all that is needed
		case info.BaseIndex > reached && (err == nil || errors.Is(err, os.ErrNotExist)): // the node may have been creating it
		case err != nil:
			return cmp.Or(errors.Unwrap(err), err) // without the path
		case len(data) < int(info.SizeLimit):
			return fmt.Errorf("it has %d bytes of %d", len(data), info.SizeLimit)
		}
	}
	return nil
}

// findSegments returns the segments in the order of their creation: by their list, or else by their names.
func findSegments(dir string) (found []types.SegmentInfo) {
	if list, err := (&segmentList{dir: dir}).read(); err == nil && len(list.Segments) > 0 {
		return list.Segments
	}
	files, _ := os.ReadDir(dir) // the high-water index shows what is missing
	for _, f := range files {
		var info types.SegmentInfo
		if _, err := fmt.Sscanf(f.Name(), "%d-%x.wal", &info.BaseIndex, &info.ID); err == nil && segmentName.MatchString(f.Name()) {
			info.MinIndex = info.BaseIndex
			found = append(found, info)
		}
	}
	slices.SortFunc(found, func(a, b types.SegmentInfo) int { return cmp.Compare(a.ID, b.ID) })
	return found
}

// scan offers the intact entries of a segment whose index is in [from, until). It trusts a frame's length
// only if the entry matches its digest. Otherwise it tries the next 8 bytes, and so gets past damage.
func (r *stoppedReader) scan(data []byte, from, until uint64) error {
	for at := fileHead; at+frameHead <= len(data); at += frameHead {
		kind, size, rest := binary.LittleEndian.Uint32(data[at:]), binary.LittleEndian.Uint32(data[at+4:]), data[at+frameHead:]
		if kind != frameEntry || uint64(size) > uint64(len(rest)) {
			continue
		}
		var entry raft.Log
		if guard(func() error { return new(wal.BinaryCodec).Decode(rest[:size], &entry) }) != nil || verify(&entry, entry.Index) != nil {
			continue
		}
		at += int(size+7) &^ 7
		if from <= entry.Index && entry.Index < until {
			if err := r.offer(&entry); err != nil {
				return err
			}
		}
	}
	return nil
}
