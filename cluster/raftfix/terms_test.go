package raftfix

import (
	"encoding/binary"
	"errors"
	"maps"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/internal/tests/eventually"
)

// counting notes each commit of a stable store.
type counting struct {
	memory
	commits *[]map[string][]byte
}

func (c counting) SetAll(values map[string][]byte) error {
	*c.commits = append(*c.commits, maps.Clone(values))
	return c.memory.SetAll(values)
}

func (f *follower) askForVote(term, lastTerm uint64) bool {
	f.t.Helper()
	var response raft.RequestVoteResponse
	err := f.leader.RequestVote("follower", followerAddr, &raft.RequestVoteRequest{
		ProtocolVersion: 3, ID: []byte("leader"), Addr: []byte(leaderAddr),
		Term: term, LastLogIndex: 1, LastLogTerm: lastTerm,
	}, &response)
	if err != nil {
		f.t.Fatal(err)
	}
	return response.Granted
}

func TestAVoteIsOneCommitAndATermIsOnDiskBeforeItIsTold(t *testing.T) {
	f := newFollower(t)
	term := func(at int) uint64 { return binary.BigEndian.Uint64(f.commits[at]["CurrentTerm"]) }
	f.commits = nil
	if !f.askForVote(5, 1) {
		t.Fatal("no vote for a log as long as its own")
	}
	if len(f.commits) != 1 || len(f.commits[0]) != 3 || term(0) != 5 {
		t.Errorf("commits for a vote: %q, want one of three keys", f.commits)
	}
	f.commits = nil
	if f.askForVote(6, 0) {
		t.Fatal("a vote for a log that is shorter than its own")
	}
	if len(f.commits) != 1 || term(0) != 6 {
		t.Errorf("commits for a refusal: %q, want one with the term", f.commits)
	}
}

func TestACandidateThatHearsItsLeaderDoesNotWriteItsTermAgain(t *testing.T) {
	f := newFollower(t)
	if !f.send(entries(t, 5, "a")) {
		t.Fatal("the entry is refused")
	}
	f.commits = nil
	setTimeout := func(d time.Duration) {
		config := f.raft.ReloadableConfig()
		config.HeartbeatTimeout = d
		if err := f.raft.ReloadConfig(config); err != nil {
			t.Fatal(err)
		}
	}
	setTimeout(500 * time.Millisecond) // the least that raft allows beside its lease
	eventually.True(t, "raft to miss its leader", func() bool { return f.raft.State() == raft.Candidate })
	setTimeout(time.Hour)
	if !f.send(entries(t, 5, "a", "b")) || f.raft.State() != raft.Follower {
		t.Fatal("it does not follow its leader again")
	}
	if len(f.commits) != 0 {
		t.Errorf("commits: %q, want none", f.commits)
	}
}

func TestARequestThatOvertakesTheCandidatesOwnVoteCostsNoCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var commits []map[string][]byte
		terms := NewTerms(counting{memory{raft.NewInmemStore()}, &commits}, func() *raft.Raft { return new(raft.Raft) })
		_, carrier := raft.NewInmemTransport("")
		own := NewTransport(carrier, Node{Candidate: fixed{}, Log: hangingLog{}, Raft: notRunning, Terms: terms})
		defer own.Close()
		terms.setAsked(true) // holds the term back, as for a candidate
		if err := terms.SetUint64([]byte("CurrentTerm"), 7); err != nil {
			t.Fatal(err)
		}
		asked := make(chan error)
		go func() {
			asked <- own.RequestVote("peer", "down", &raft.RequestVoteRequest{Term: 7}, &raft.RequestVoteResponse{})
		}()
		synctest.Wait()
		err := errors.Join(terms.SetUint64([]byte("LastVoteTerm"), 7), terms.Set([]byte("LastVoteCand"), []byte("n2")))
		<-asked
		if err != nil || len(commits) != 1 || len(commits[0]) != 3 {
			t.Errorf("commits: %q, %v, want one of three keys", commits, err)
		}
	})
}

// Raft's own vote would write the term too, but here it is late.
func TestACandidatesTermIsOnDiskBeforeItAsksForAVote(t *testing.T) {
	var commits []map[string][]byte
	terms := NewTerms(counting{memory{raft.NewInmemStore()}, &commits}, func() *raft.Raft { return new(raft.Raft) })
	_, carrier := raft.NewInmemTransport("")
	peer := askedPeer{Carrier: carrier, onRequest: func() {
		if len(commits) != 1 || binary.BigEndian.Uint64(commits[0]["CurrentTerm"]) != 7 {
			t.Errorf("commits when the peer is asked: %q, want one with term 7", commits)
		}
	}}
	own := NewTransport(peer, Node{Candidate: fixed{}, Log: hangingLog{}, Raft: notRunning, Terms: terms})
	defer own.Close()
	terms.setAsked(true) // holds the term back, as for a candidate
	if err := terms.SetUint64([]byte("CurrentTerm"), 7); err != nil || len(commits) != 0 {
		t.Fatalf("the term is not held back: %q, %v", commits, err)
	}
	var response raft.RequestVoteResponse
	if err := own.RequestVote("peer", "up", &raft.RequestVoteRequest{Term: 7}, &response); err != nil || !response.Granted {
		t.Errorf("the peer was not asked: %v", err)
	}
}

// askedPeer grants every vote.
type askedPeer struct {
	Carrier
	onRequest func()
}

func (p askedPeer) RequestVote(_ raft.ServerID, _ raft.ServerAddress, _ *raft.RequestVoteRequest, response *raft.RequestVoteResponse) error {
	p.onRequest()
	response.Granted = true
	return nil
}

// A candidate asks the first peers before it votes for itself, so its term may be flushed at any
// moment of that.
func TestTheTermOfAVoteIsNotOnDiskWithoutItsCandidate(t *testing.T) {
	var commits []map[string][]byte
	terms := NewTerms(counting{memory{raft.NewInmemStore()}, &commits}, notRunning)
	terms.setAsked(true)
	for _, step := range []func() error{
		func() error { return terms.SetUint64([]byte("CurrentTerm"), 7) },
		func() error { return terms.SetUint64([]byte("LastVoteTerm"), 7) },
		func() error { return terms.Set([]byte("LastVoteCand"), []byte("n2")) },
	} {
		if err := errors.Join(step(), terms.Flush()); err != nil {
			t.Fatal(err)
		}
	}
	vote := map[string][]byte{"LastVoteTerm": {0, 0, 0, 0, 0, 0, 0, 7}, "LastVoteCand": []byte("n2")}
	if len(commits) != 2 || len(commits[0]) != 1 || !reflect.DeepEqual(commits[1], vote) {
		t.Errorf("commits: %q, want the term, and then the vote", commits)
	}
}

// The test plays raft. It has received a leader's first entry, and has yet to write that leader's
// term, when the same leader's request for a vote comes late.
func TestATermThatComesWithEntriesIsNotHeldBackForAVote(t *testing.T) {
	running := newFollower(t).raft
	synctest.Test(t, func(t *testing.T) {
		peers, durable := make(chan raft.RPC), make(chan struct{})
		close(durable)
		terms := newTerms(func() *raft.Raft { return running })
		in := newFilter(peers, Node{Log: hangingLog{disk: durable}, Terms: terms, LastIncluded: nothing, Raft: notRunning})
		defer in.close()
		peers <- raft.RPC{Command: &raft.AppendEntriesRequest{Term: 5}}
		<-in.passed
		peers <- raft.RPC{Command: &raft.RequestVoteRequest{Term: 5}}
		synctest.Wait()
		if err := terms.SetUint64([]byte(currentTerm), 5); err != nil {
			t.Fatal(err)
		}
		if on, _ := terms.Get([]byte(currentTerm)); len(on) == 0 {
			t.Error("raft goes on to store the entry, and its term is not on disk")
		}
	})
}

func TestNoEntryIsStoredInATermThatIsNotOnDisk(t *testing.T) {
	f := newFollower(t)
	terms := f.trans.node.Terms
	terms.setAsked(true) // wrongly
	if f.send(entries(t, 5, "a")) || f.raft.LastIndex() != 1 || len(f.diverged) != 1 {
		t.Errorf("the log ends with entry %d, and %d errors stop the node", f.raft.LastIndex(), len(f.diverged))
	}
}

func TestANodeThatHasLostItsVoteDoesNotStand(t *testing.T) {
	f := newFollower(t)
	demotion := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{
		{ID: "follower", Address: followerAddr, Suffrage: raft.Nonvoter}, {ID: "leader", Address: leaderAddr},
	}})
	sent := []*raft.Log{{Index: 2, Term: 1, Type: raft.LogConfiguration, Data: demotion}}
	if err := openLog(t).StoreLogs(sent); err != nil || !f.send(sent) { // storing gives it its digest
		t.Fatalf("the entry is refused: %v", err)
	}
	f.trans.filter.stand(1)
	f.trans.filter.heartbeatFromNobody(0) // raft has handled what stand has sent
	if state, term := f.raft.State(), f.raft.CurrentTerm(); state != raft.Follower || term != 1 {
		t.Errorf("it is a %v in term %d", state, term)
	}
}

func TestRaftStandsWhenToldButNotInALaterTerm(t *testing.T) {
	f := newFollower(t)
	f.askForVote(5, 1)
	f.commits = nil
	f.trans.Stand(4)
	if f.raft.CurrentTerm() != 5 || len(f.commits) != 0 {
		t.Errorf("it stood in term %d, told to end term 4", f.raft.CurrentTerm())
	}
	f.trans.Stand(5)
	var asked raft.RPC
	select {
	case asked = <-f.leader.Consumer():
	case <-time.After(time.Minute):
		t.Fatal("it does not stand")
	}
	request, ok := asked.Command.(*raft.RequestVoteRequest)
	if !ok || request.Term != 6 {
		t.Fatalf("%T %+v, want a request for a vote in term 6", asked.Command, asked.Command)
	}
	if on, err := f.disk.Get([]byte("CurrentTerm")); err != nil || binary.BigEndian.Uint64(on) != 6 {
		t.Errorf("it asks for a vote in term 6, with term %x on its disk (%v)", on, err)
	}
	asked.Respond(&raft.RequestVoteResponse{Term: 6, Granted: true}, nil)
}
