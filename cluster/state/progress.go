package state

import (
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/onced/onced/fsm"
)

// To send a snapshot, the leader copies its store by hard links, checks all keys of the copy, and
// sends it. The other node checks what it has received. With 100 million keys, that takes minutes.
// This file reports the progress of that work, and slows it down while there are requests. It also
// says which log entries must be kept, because the other node needs them afterwards.

const logProgressEvery = 10 * time.Second

// progressLog returns a function that logs how much of a step is done, at most every 10 s.
func (s *State) progressLog() func(step, done string) {
	loggedAt := time.Now()
	return func(step, done string) {
		if time.Since(loggedAt) >= logProgressEvery {
			loggedAt = time.Now()
			s.opts.Log.Info(step, "done", done)
		}
	}
}

const (
	workSlice, restSlice = 250 * time.Microsecond, time.Millisecond // they alternate while the node is busy
	busyFor              = 100 * time.Millisecond                   // the node is busy this long after it has applied an entry
)

// throttle returns a function that work on a copy calls often. While the node has requests, it
// sleeps four fifths of the time. Otherwise the work would hold one of Go's processors for minutes, and
// with two processors requests would wait for the other.
func (s *State) throttle() (pause func()) {
	index, resumedAt := s.Applied(), time.Now()
	var appliedAt time.Time
	return func() {
		if time.Since(resumedAt) < workSlice {
			return
		}
		if now := s.Applied(); now != index {
			index, appliedAt = now, time.Now()
		}
		if time.Since(appliedAt) < busyFor {
			time.Sleep(restSlice)
		}
		resumedAt = time.Now()
	}
}

// checking returns the Progress for the check of a copy. It throttles the check, calls show, and
// ends the check when the node stops.
func (s *State) checking(show fsm.Progress) fsm.Progress {
	pause := s.throttle()
	return func(percent int) error {
		select {
		case <-s.opts.Closed:
			return errClosed
		default:
			pause()
			return show.Report(percent)
		}
	}
}

// Receiving describes the progress of a snapshot that this node gets from the leader, or says that it
// did not fit, or returns "".
func (s *State) Receiving() string {
	if full := s.fullDisk.Load(); full != nil && full.applied == s.Applied() {
		return fmt.Sprintf(`its disk was full after %d MiB of the leader's snapshot: see "A disk is full" in docs/runbook.md`, full.written>>20)
	}
	if text := s.receiving.Load(); text != nil {
		return *text
	}
	return ""
}

// show logs the progress of the snapshot that this sink receives, and keeps it for Receiving.
func (k *sink) show(step, done string) {
	k.state.receiving.Store(new(step + ": " + done))
	k.log(step, done)
}

// sending is a snapshot on its way to another node, which will need the log from index on.
type sending struct {
	index               uint64
	startedAt, activeAt time.Time // activeAt is when it last made progress
}

// sendings are the snapshots that the log is kept for.
//
// Suppose a snapshot takes 5 minutes, and there are 1,000 entries a second. Raft keeps the last
// 65,536. So the node would need another snapshot at once, and never catch up.
//
// The leader does not learn when the node has checked the snapshot and fetched the entries. So it
// keeps them for keepFactor times as long as it took to check and send the snapshot: here for 15
// more minutes. That also limits what a node that hangs can cost.
type sendings struct {
	mu  sync.Mutex
	all []*sending
}

const keepFactor = 3

// begin notes when sending starts. Call active at each progress: only that puts the snapshot on the list.
func (list *sendings) begin(index uint64) (active func()) {
	s := &sending{index: index, startedAt: time.Now()}
	return func() {
		list.mu.Lock()
		defer list.mu.Unlock()
		s.activeAt = time.Now()
		if !slices.Contains(list.all, s) { // it is new, or had paused for too long
			list.all = append(list.all, s)
		}
	}
}

// NeededFrom returns the first log entry that a node will need after a snapshot of this state, and
// whether there is such a node.
func (s *State) NeededFrom() (index uint64, needed bool) {
	list := &s.sendings
	list.mu.Lock()
	defer list.mu.Unlock()
	list.all = slices.DeleteFunc(list.all, func(s *sending) bool { return time.Since(s.activeAt) >= keepFactor*s.activeAt.Sub(s.startedAt) })
	for _, s := range list.all {
		if !needed || s.index < index {
			index, needed = s.index, true
		}
	}
	return index, needed
}

// copyForNode is Copy for a snapshot that is sent. It logs the progress, and adds it to sendings.
func (s *State) copyForNode() (Copy, error) {
	index, _ := s.LastIncluded() // the copy is made later, so it includes at least this entry
	active, log := s.sendings.begin(index), s.progressLog()
	c, err := s.Copy(func(percent int) error {
		active()
		log("this node checks its keys, to send them to another", fmt.Sprint(percent, " %"))
		return nil
	})
	if err != nil {
		return c, err
	}
	size := c.Size
	c.Content = &countingReader{ReadCloser: c.Content, onRead: func(sent int64) {
		active()
		log("this node sends its keys to another", fmt.Sprintf("%d of %d MiB", sent>>20, size>>20))
	}}
	return c, nil
}

type countingReader struct {
	io.ReadCloser
	onRead func(int64) // called after each read, with the bytes so far
	read   int64
}

func (w *countingReader) Read(b []byte) (int, error) {
	n, err := w.ReadCloser.Read(b)
	w.read += int64(n)
	w.onRead(w.read)
	return n, err
}

// fullDisk notes a snapshot that did not fit on this node's disk, so that Receiving can name the cause.
//
// Suppose the disk is full after 300 MiB. The node removes those, and the leader tries again, so the disk has free
// space most of the time. The note therefore counts until an attempt gets beyond 300 MiB or ends in another way,
// or until an entry is applied: another leader may send its log instead.
type fullDisk struct {
	written int64  // the bytes of the snapshot that had arrived
	applied uint64 // State.Applied at that time
}
