package raftfix

import (
	"time"

	"github.com/hashicorp/raft"
)

// Raft sends a peer maxBatch entries, and waits for the response. A peer with syncs of 1 s, or 300 ms away, would
// store only 64 or 213 entries a second, and fall further and further behind. Once the quorum needed it, writes
// would wait for minutes. So the transport fills a message with the entries that follow. Raft continues after the
// last one that was sent.
//
// Messages grow step by step, because on a network below minSpeed a full one would time out at every try:
//
//	0 s  64 entries with 20 KiB are sent, and stored after 1 s
//	1 s  40 KiB are sent, and stored after 2 s
//	3 s  80 KiB are sent, and stored after 4 s. Twice as much might not arrive within responseTimeout
//	7 s  80 KiB are sent, and the message is lost. The next has 64 entries again
const (
	// maxEntries is how many entries a message has at most. A peer commits up to 2 * maxStep * maxBatch = 5,376
	// for each message, so its state keeps up with its log.
	maxEntries = 4096
	// entryOverhead is about how many bytes an entry takes in a message, besides its data.
	entryOverhead = 100
)

// fill adds entries to a message, as far as the peer's last response allows. It uses that capacity up.
// The caller must then check that the term has not ended, as for the entries that raft has read.
//
// It adds only commands. Any other entry waits for the next message, so raft alone decides when a peer gets a
// configuration. Nor is the stand-in for a deleted entry sent (logstore.Store.SetLastIncluded).
func (t *Transport) fill(id raft.ServerID, req *raft.AppendEntriesRequest) {
	if len(req.Entries) == 0 {
		return
	}
	capacity, ok := t.capacity.LoadAndDelete(id)
	if !ok {
		return
	}
	for left := capacity.(int) - sizeOf(req.Entries...); left > 0 && len(req.Entries) < maxEntries; {
		next := new(raft.Log)
		if t.node.Log.GetLog(req.Entries[len(req.Entries)-1].Index+1, next) != nil || next.Type != raft.LogCommand {
			return
		}
		if left -= sizeOf(next); left >= 0 {
			req.Entries = append(req.Entries, next)
		}
	}
}

// setCapacity sets the size of a peer's next message. took is the time to read, send and store the last one.
func (t *Transport) setCapacity(id raft.ServerID, stored []*raft.Log, took time.Duration) {
	if len(stored) < maxBatch {
		return // the peer has caught up, or the entries are so large that they fill a message
	}
	size := sizeOf(stored...)
	if 2*took < responseTimeout {
		size *= 2
	}
	t.capacity.Store(id, min(size, maxMessage))
}

// sizeOf returns about how many bytes entries take in a message.
func sizeOf(entries ...*raft.Log) (bytes int) {
	for _, entry := range entries {
		bytes += entryOverhead + len(entry.Data)
	}
	return bytes
}
