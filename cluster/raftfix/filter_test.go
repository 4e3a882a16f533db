package raftfix

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// follower is raft on the product's log and the corrected transport, with a leader
// that sends whatever a test wants.
type follower struct {
	t        *testing.T
	raft     *raft.Raft
	logs     *logstore.Store
	state    *containing
	leader   *raft.InmemTransport
	diverged chan error // depth 1
	trans    *Transport
	disk     memory              // of term and vote
	commits  []map[string][]byte // to disk
}

// containing is a state machine that only knows its last entry. That is what its
// snapshots hold.
type containing struct {
	raft.FSM
	hold        sync.Mutex // while it is locked, nothing is applied
	mu          sync.Mutex
	index, term uint64
	restored    int
	forget      func(index uint64) error
}

func (c *containing) applied() (index, term uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.index, c.term
}

func (c *containing) Apply(log *raft.Log) any {
	c.hold.Lock()
	defer c.hold.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index, c.term = log.Index, log.Term
	return nil
}

func (c *containing) Snapshot() (raft.FSMSnapshot, error) {
	index, term := c.applied()
	return contained(fmt.Sprintln(index, term)), nil
}

// contained is what containing restores.
type contained string

func (c contained) Persist(sink raft.SnapshotSink) error {
	_, err := io.WriteString(sink, string(c))
	return errors.Join(err, sink.Close())
}

func (contained) Release() {}

func (c *containing) Restore(content io.ReadCloser) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, err := fmt.Fscan(content, &c.index, &c.term); err != nil {
		return err
	}
	c.restored++
	return c.forget(c.index)
}

const followerAddr, leaderAddr = "follower:1", "leader:1"

func newFollower(t *testing.T) *follower {
	t.Helper()
	cfg := raft.DefaultConfig()
	cfg.LocalID, cfg.Logger = "follower", hclog.NewNullLogger()
	cfg.HeartbeatTimeout, cfg.ElectionTimeout = time.Hour, time.Hour // it never stands itself
	cfg.TrailingLogs = 1
	snapshots := raft.NewInmemSnapshotStore()
	_, own := raft.NewInmemTransport(followerAddr)
	_, leader := raft.NewInmemTransportWithTimeout(leaderAddr, time.Minute) // by default, a slow response looks like a refusal
	leader.Connect(followerAddr, own)
	own.Connect(leaderAddr, leader)
	f := &follower{t: t, logs: openLog(t), state: &containing{}, leader: leader, diverged: make(chan error, 1)}
	f.state.forget = f.logs.Forget
	f.logs.SetLastIncluded(f.state.applied)
	running := func() *raft.Raft { return f.raft }
	f.disk = memory{raft.NewInmemStore()}
	stable := NewTerms(counting{f.disk, &f.commits}, running)
	trans := NewTransport(own, Node{
		ID: "follower", Candidate: fixed{}, Log: f.logs, Terms: stable, Raft: running, LastIncluded: f.state.applied,
		Fail: func(err error) { f.diverged <- err }, Replicated: func(time.Duration) {},
	})
	if err := raft.BootstrapCluster(cfg, f.logs, stable, snapshots, trans, raft.Configuration{Servers: []raft.Server{
		{ID: "follower", Address: followerAddr}, {ID: "leader", Address: leaderAddr},
	}}); err != nil {
		t.Fatal(err)
	}
	r, err := raft.NewRaft(cfg, f.state, stable.Guard(f.logs, trans.node.Fail), stable, snapshots, trans)
	if err != nil {
		t.Fatal(err)
	}
	f.raft, f.trans = r, trans
	t.Cleanup(func() {
		if err := r.Shutdown().Error(); err != nil {
			t.Error(err)
		}
	})
	return f
}

// memory is a stable store that lasts as long as the test.
type memory struct{ *raft.InmemStore }

func (m memory) SetAll(values map[string][]byte) error {
	for key, value := range values {
		if err := m.Set([]byte(key), value); err != nil {
			return err
		}
	}
	return nil
}

// newTerms returns a stable store with nothing in it, for a raft that may run.
func newTerms(r func() *raft.Raft) *Terms { return NewTerms(memory{raft.NewInmemStore()}, r) }

func notRunning() *raft.Raft { return nil }

// mayStand makes raft stand for election when it hears no leader.
func (f *follower) mayStand() {
	f.t.Helper()
	soon := f.raft.ReloadableConfig()
	soon.HeartbeatTimeout, soon.ElectionTimeout = 500*time.Millisecond, 500*time.Millisecond // not below raft's lease
	if err := f.raft.ReloadConfig(soon); err != nil {
		f.t.Fatal(err)
	}
}

func openLog(t *testing.T) *logstore.Store {
	t.Helper()
	s, err := logstore.Open(t.TempDir(), logstore.Options{SegmentBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// entries returns what a leader of a term would send after entry 1.
func entries(t *testing.T, term uint64, data ...string) []*raft.Log {
	t.Helper()
	var all []*raft.Log
	for i, d := range data {
		all = append(all, &raft.Log{Index: uint64(i) + 2, Term: term, Type: raft.LogCommand, Data: []byte(d)})
	}
	if err := openLog(t).StoreLogs(all); err != nil { // which gives them their digests
		t.Fatal(err)
	}
	return all
}

// send sends entries, as of their term, and reports whether they were taken.
func (f *follower) send(all []*raft.Log) bool {
	f.t.Helper()
	return f.sendCommitted(all[0].Term, all, 0)
}

// sendCommitted sends entries, and the commit index of their leader.
func (f *follower) sendCommitted(term uint64, all []*raft.Log, committed uint64) bool {
	f.t.Helper()
	return f.sendAfter(1, 1, term, all, committed)
}

// sendAfter does that for entries which follow the entry at index, of that term.
func (f *follower) sendAfter(index, of, term uint64, all []*raft.Log, committed uint64) bool {
	f.t.Helper()
	var response raft.AppendEntriesResponse
	err := f.leader.AppendEntries("follower", followerAddr, &raft.AppendEntriesRequest{
		ProtocolVersion: 3, ID: []byte("leader"), Addr: []byte(leaderAddr),
		Term: term, PrevLogEntry: index, PrevLogTerm: of, Entries: all, LeaderCommitIndex: committed,
	}, &response)
	return err == nil && response.Success
}

// install sends a snapshot, and reports whether it was taken.
func (f *follower) install(index, term uint64) bool {
	f.t.Helper()
	content := fmt.Sprintln(index, term)
	configuration := f.raft.GetConfiguration().Configuration()
	var response raft.InstallSnapshotResponse
	err := f.leader.InstallSnapshot("follower", followerAddr, &raft.InstallSnapshotRequest{
		ProtocolVersion: 3, ID: []byte("leader"), Addr: []byte(leaderAddr),
		SnapshotVersion: 1, Term: term, LastLogIndex: index, LastLogTerm: term,
		Configuration: raft.EncodeConfiguration(configuration), ConfigurationIndex: 1, Size: int64(len(content)),
	}, &response, strings.NewReader(content))
	return err == nil && response.Success
}

// ends checks that the log ends with an entry, and that raft knows it.
func (f *follower) ends(with uint64) {
	f.t.Helper()
	last, err := f.logs.LastIndex()
	if err != nil || last != with || f.raft.LastIndex() != with {
		f.t.Errorf("the log ends with entry %d (%v), and for raft with %d, want %d", last, err, f.raft.LastIndex(), with)
	}
}

// The follower would lose entries that it has acknowledged.
func TestASnapshotThatIsContainedIsNotInstalled(t *testing.T) {
	f := newFollower(t)
	if !f.sendCommitted(2, entries(t, 2, "a", "b", "c"), 4) {
		t.Fatal("entries are refused")
	}
	eventually.True(t, "them to be applied", func() bool { index, _ := f.state.applied(); return index == 4 })
	for _, index := range []uint64{3, 4} {
		if !f.install(index, 2) {
			t.Errorf("the leader is not told that snapshot %d is there", index)
		}
	}
	if f.state.restored > 0 {
		t.Error("the state went back")
	}
	f.ends(4)
}

// votesForThird waits until f grants a pre-vote to a third node, which has all committed entries.
func (f *follower) votesForThird() {
	f.t.Helper()
	third := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("third"), Addr: []byte("third:1")}
	eventually.True(f.t, "it to vote", func() bool {
		var response raft.RequestPreVoteResponse
		err := f.leader.RequestPreVote("follower", followerAddr, &raft.RequestPreVoteRequest{
			RPCHeader: third, Term: f.raft.CurrentTerm() + 1, LastLogIndex: 30, LastLogTerm: 3,
		}, &response)
		return err == nil && response.Granted
	})
}

// A node that was cut off stands for election. The leader sends it a snapshot, and is then
// lost. A candidate that never forgot that leader would refuse all others.
func TestACandidateThatIsSentASnapshotForgetsTheLeaderInTime(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		f := newFollower(t)
		if !f.send(entries(t, 2, "a")) {
			t.Fatal("an entry was not taken")
		}
		f.mayStand()
		eventually.True(t, "it to stand for election", func() bool { return f.raft.State() == raft.Candidate })
		if !f.install(20, 2) {
			t.Fatal("the snapshot was not taken")
		}
		f.votesForThird()
	})
}

// A node that was told to take over loses to another candidate of the same term. Once the
// winner is lost too, the third node needs this node's vote.
func TestACandidateThatLostToALostLeaderVotes(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		f := newFollower(t)
		if !f.send(entries(t, 2, "a")) {
			t.Fatal("an entry was not taken")
		}
		f.mayStand()
		header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("leader"), Addr: []byte(leaderAddr)}
		if err := f.leader.TimeoutNow("follower", followerAddr, &raft.TimeoutNowRequest{RPCHeader: header}, &raft.TimeoutNowResponse{}); err != nil {
			t.Fatal(err)
		}
		eventually.True(t, "it to stand for election", func() bool { return f.raft.State() == raft.Candidate && f.raft.CurrentTerm() == 3 })
		if !f.sendAfter(2, 2, 3, nil, 0) {
			t.Fatal("the winner is not heard")
		}
		f.votesForThird()
	})
}

// The follower's entries after the snapshot are from a leader that was lost.
func TestAFollowerGoesOnBehindASnapshotThatItsLogWentBeyond(t *testing.T) {
	f := newFollower(t)
	if !f.send(entries(t, 2, "a", "b", "c", "d", "e")) {
		t.Fatal("entries are refused")
	}
	if !f.install(4, 3) || f.state.restored != 1 {
		t.Fatal("the snapshot is refused")
	}
	sent := entries(t, 3, "f", "g", "h", "i")
	if !f.sendAfter(4, 3, 3, sent[3:], 5) {
		t.Fatal("what follows on the snapshot is refused")
	}
	f.ends(5)
	eventually.True(t, "it to be applied", func() bool { index, term := f.state.applied(); return index == 5 && term == 3 })
}

// The log ends with an entry of a lost leader, at the index where the snapshot ends.
func TestAFollowerGoesOnBehindASnapshotThatEndsWhereItsLogDid(t *testing.T) {
	f := newFollower(t)
	if !f.send(entries(t, 2, "a", "b", "c")) || !f.install(4, 3) {
		t.Fatal("entries or the snapshot are refused")
	}
	if !f.sendAfter(4, 3, 3, entries(t, 3, "c", "d", "e", "f")[3:], 5) {
		t.Fatal("what follows on the snapshot is refused")
	}
	f.ends(5)
	eventually.True(t, "it to be applied", func() bool { index, term := f.state.applied(); return index == 5 && term == 3 })
}

func TestAFollowerWhoseLogEndsBeforeASnapshotGoesOnBehindIt(t *testing.T) {
	f := newFollower(t)
	if !f.send(entries(t, 2, "a", "b")) || !f.install(4, 3) {
		t.Fatal("entries or the snapshot are refused")
	}
	if !f.sendAfter(4, 3, 3, entries(t, 3, "c", "d", "e", "f")[3:], 0) {
		t.Fatal("what follows on the snapshot is refused")
	}
	f.ends(5)
	if err := f.logs.Err(); err != nil {
		t.Error(err)
	}
}

// A leader of a later term looks for the entry where the logs diverge, one after the
// other. This follower's log begins after it.
func TestALeaderGoesOnWhereTheStateEnds(t *testing.T) {
	f := newFollower(t)
	all := entries(t, 2, "a", "b", "c", "d", "e")
	if !f.sendCommitted(2, all, 4) {
		t.Fatal("entries are refused")
	}
	eventually.True(t, "them to be applied", func() bool { index, _ := f.state.applied(); return index == 4 })
	if err := f.logs.DeleteRange(1, 4); err != nil { // as a snapshot of its own has it
		t.Fatal(err)
	}
	if !f.sendCommitted(3, all[:2], 4) {
		t.Fatal("what is contained in the state is refused")
	}
	sent := append(all[1:3:3], entries(t, 3, "f", "g", "h", "i")[3])
	if !f.sendAfter(2, 2, 3, sent, 5) {
		t.Fatal("what follows on the state is refused")
	}
	f.ends(5)
}

// This happens if the disks of a majority are put back to an earlier state.
func TestAFollowerWhoseStateTheLeaderHasLostStops(t *testing.T) {
	others := func(t *testing.T) []*raft.Log { return entries(t, 3, "d", "e", "f", "g") }
	for name, send := range map[string]func(*follower) bool{
		"entries up to behind its end": func(f *follower) bool { return f.send(others(f.t)) },
		"entries behind its end":       func(f *follower) bool { return f.sendAfter(4, 3, 3, others(f.t)[3:], 0) },
		"the first that differs":       func(f *follower) bool { return f.send(others(f.t)[:1]) },
		"a snapshot":                   func(f *follower) bool { return f.install(3, 3) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFollower(t)
			if !f.sendCommitted(2, entries(t, 2, "a", "b", "c"), 4) {
				t.Fatal("entries are refused")
			}
			eventually.True(t, "them to be applied", func() bool { index, _ := f.state.applied(); return index == 4 })
			if f.send(entries(t, 1, "d", "e", "f", "g")) || len(f.diverged) > 0 {
				t.Error("it listens to a leader that was deposed")
			}
			if send(f) {
				t.Error("it vouches for entries in whose place it has others")
			}
			if len(f.diverged) == 0 {
				t.Error("it goes on")
			}
			f.ends(4)
		})
	}
}

func TestAnEntryThatWasDamagedOnItsWayIsTakenWhenItComesWhole(t *testing.T) {
	for _, tt := range []struct {
		name  string
		has   []string // in the term before
		spoil int
	}{
		{"at the end of the log", nil, 0},
		{"in the place of others", []string{"a", "b", "c"}, 0},
		{"after one in the place of others", []string{"a", "b", "c"}, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFollower(t)
			if len(tt.has) > 0 && !f.send(entries(t, 2, tt.has...)) {
				t.Fatal("entries are refused")
			}
			sent := entries(t, 3, "d", "e")
			whole := sent[tt.spoil].Data
			sent[tt.spoil].Data = []byte("x")
			if f.send(sent) {
				t.Error("an entry is taken that is not what its sender stored")
			}
			sent[tt.spoil].Data = whole
			if !f.send(sent) {
				t.Fatal("the entries are refused for ever")
			}
			if last, err := f.logs.LastIndex(); last != 3 || err != nil {
				t.Errorf("the log ends with entry %d (%v), want 3", last, err)
			}
		})
	}
}

func TestOnlyWhatALeaderSentIsCommitted(t *testing.T) {
	f := newFollower(t)
	if !f.send(entries(t, 2, "a", "b", "c")) { // of a leader that was lost
		t.Fatal("entries are refused")
	}
	sent := entries(t, 3, "d", "e")
	for _, tt := range []struct {
		sent []*raft.Log
		want uint64
	}{{nil, 1}, {sent[:1], 2}, {sent, 3}} {
		if !f.sendCommitted(3, tt.sent, 3) {
			t.Fatalf("%d entries are refused", len(tt.sent))
		}
		if got := f.raft.CommitIndex(); got != tt.want {
			t.Errorf("with %d entries sent, those up to %d are committed, want %d", len(tt.sent), got, tt.want)
		}
	}
}

func TestAnUnknownCandidateGetsAVoteIfItsLogIsUpToDate(t *testing.T) {
	for _, tt := range []struct {
		name, id string
		lastTerm uint64 // of the candidate's log
		want     bool
	}{
		{"a node", "leader", 1, true},
		{"one that is added by entries that this node does not have yet", "added", 1, true},
		{"a node that is behind", "leader", 0, false},
		{"one that is not known, and is behind", "added", 0, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFollower(t)
			header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte(tt.id), Addr: []byte(tt.id + ":1")}
			var first raft.RequestPreVoteResponse
			if err := f.leader.RequestPreVote("follower", followerAddr, &raft.RequestPreVoteRequest{
				RPCHeader: header, Term: 2, LastLogIndex: 2, LastLogTerm: tt.lastTerm,
			}, &first); err != nil || first.Granted != tt.want {
				t.Errorf("the pre-vote is granted: %v (%v), want %v", first.Granted, err, tt.want)
			}
			vote := raft.RequestVoteRequest{RPCHeader: header, Term: 2, LastLogIndex: 2, LastLogTerm: tt.lastTerm}
			var second raft.RequestVoteResponse
			if err := f.leader.RequestVote("follower", followerAddr, &vote, &second); err != nil || second.Granted != tt.want {
				t.Errorf("the vote is granted: %v (%v), want %v", second.Granted, err, tt.want)
			}
			if string(vote.ID) != tt.id {
				t.Errorf("the sender's own request is changed: its id is %q", vote.ID)
			}
		})
	}
}
