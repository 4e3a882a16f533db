package raftfix

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// longLog has the entries 1 to last. They are small commands, unless change makes them something else.
type longLog struct {
	hangingLog
	last   uint64
	change func(*raft.Log)
}

func (l longLog) GetLog(index uint64, entry *raft.Log) error {
	if index > l.last {
		return raft.ErrLogNotFound
	}
	if *entry = (raft.Log{Index: index, Term: 1, Data: make([]byte, 100)}); l.change != nil {
		l.change(entry)
	}
	return nil
}

// reaction is what a peer does with a message.
type reaction int

const (
	storesAtOnce reaction = iota
	storesSlowly
	rejects
	staysSilent
)

// reactingCarrier is the way to a peer that reacts to messages as it is told.
type reactingCarrier struct {
	Carrier
	reaction reaction
}

func (c *reactingCarrier) AppendEntries(_ raft.ServerID, _ raft.ServerAddress, _ *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	switch c.reaction {
	case staysSilent:
		return io.ErrUnexpectedEOF
	case storesSlowly:
		time.Sleep(responseTimeout * 3 / 5)
	}
	resp.Success = c.reaction != rejects
	return nil
}

// sender is the leader of term 1, and has one peer.
type sender struct {
	*Transport
	peer   *reactingCarrier
	stored uint64 // the peer's last entry
}

func newSender(t *testing.T, log Log) *sender {
	_, inMemory := raft.NewInmemTransport("leader")
	s := &sender{peer: &reactingCarrier{Carrier: inMemory}}
	s.Transport = NewTransport(s.peer, Node{
		Candidate: fixed{}, Log: log, Terms: newTerms(notRunning), LastIncluded: nothing, Raft: notRunning, Replicated: func(time.Duration) {},
	})
	t.Cleanup(func() { s.Close() })
	return s
}

// send passes the peer's next count entries to the transport, as raft does. It returns how many were sent.
func (s *sender) send(t *testing.T, count uint64, r reaction) (int, error) {
	req, resp := raft.AppendEntriesRequest{Term: 1, PrevLogEntry: s.stored}, raft.AppendEntriesResponse{}
	for i := range count {
		if entry := new(raft.Log); s.node.Log.GetLog(s.stored+1+i, entry) == nil {
			req.Entries = append(req.Entries, entry)
		}
	}
	s.peer.reaction = r
	err := s.AppendEntries("peer", "peer", &req, &resp)
	for i, entry := range req.Entries {
		if want := s.stored + 1 + uint64(i); entry.Index != want {
			t.Fatalf("the message has entry %d in the place of entry %d", entry.Index, want)
		}
	}
	if resp.Success {
		s.stored += uint64(len(req.Entries))
	}
	return len(req.Entries), err
}

func TestMessagesGrowWhileAPeerStoresThemInTime(t *testing.T) {
	long := longLog{last: 20000}
	large := longLog{last: long.last, change: func(e *raft.Log) { e.Data = make([]byte, maxMessage/100-entryOverhead) }}
	quick := func(n int) []reaction { return make([]reaction, n) }
	for name, c := range map[string]struct {
		log     longLog
		earlier []reaction
		want    int // entries in the next message
	}{
		"the first":            {long, nil, 64},
		"after quick ones":     {long, quick(2), 256},
		"after a slow one":     {long, []reaction{storesAtOnce, storesSlowly}, 128},
		"after a lost one":     {long, append(quick(2), staysSilent), 64},
		"after a rejected one": {long, append(quick(2), rejects), 64},
		"up to the log's end":  {longLog{last: 150}, quick(1), 150 - 64},
		"up to maxEntries":     {long, quick(7), maxEntries},
		"up to maxMessage":     {large, quick(2), 100},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSender(t, c.log)
				for _, r := range c.earlier {
					_, _ = s.send(t, maxBatch, r)
				}
				if got, err := s.send(t, maxBatch, storesAtOnce); got != c.want || err != nil {
					t.Errorf("the message has %d entries, want %d; error %v", got, c.want, err)
				}
			})
		})
	}
}

// Raft's last message of a round is short, because it ends where the log ended when the round began.
func TestAShortMessageIsFilledOnlyWithCommandsThatFit(t *testing.T) {
	for name, c := range map[string]struct {
		entry100 raft.Log
		want     int
	}{
		"a small command": {raft.Log{Data: make([]byte, 100)}, 128},
		"a large command": {raft.Log{Data: make([]byte, 1<<20)}, 99 - 64},
		"a configuration": {raft.Log{Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(raft.Configuration{})}, 99 - 64},
		"a stand-in":      {raft.Log{Type: raft.LogNoop}, 99 - 64},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSender(t, longLog{last: 1000, change: func(e *raft.Log) {
					if e.Index == 100 {
						e.Type, e.Data = c.entry100.Type, c.entry100.Data
					}
				}})
				_, _ = s.send(t, maxBatch, storesAtOnce)
				if got, err := s.send(t, 1, storesAtOnce); got != c.want || err != nil {
					t.Errorf("the message has %d entries, want %d; error %v", got, c.want, err)
				}
			})
		})
	}
}

// The next leader may have replaced the entries that were added.
func TestAMessageIsNotSentIfItsTermEndsWhileItIsFilled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s *sender
		s = newSender(t, longLog{last: 1000, change: func(e *raft.Log) {
			if e.Index == 150 { // raft itself reads up to entry 128
				s.node.Terms.storedTerm.Store(2)
			}
		}})
		_, _ = s.send(t, maxBatch, storesAtOnce)
		if _, err := s.send(t, maxBatch, storesAtOnce); !errors.Is(err, raft.ErrNotLeader) || s.stored != maxBatch {
			t.Errorf("the peer has the entries up to %d; error %v", s.stored, err)
		}
	})
}
