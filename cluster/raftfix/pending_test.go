package raftfix

import (
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
)

// nodeChange is the entry that admits or dismisses m.
func nodeChange(t *testing.T, kind fsm.Kind, m *fsm.Node) *raft.Log {
	t.Helper()
	b, err := (&fsm.Command{Kind: kind, Nodes: []*fsm.Node{m}, Term: 1}).MarshalVT()
	if err != nil {
		t.Fatal(err)
	}
	return &raft.Log{Type: raft.LogCommand, Data: fsm.EncodeEntry(1, [][]byte{b})}
}

func configuration(servers ...*fsm.Node) *raft.Log {
	var conf raft.Configuration
	for _, m := range servers {
		conf.Servers = append(conf.Servers, raft.Server{ID: raft.ServerID(m.Id), Address: raft.ServerAddress(m.RaftAddr)})
	}
	return &raft.Log{Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(conf)}
}

func TestChangesOfNodesArePendingUpToTheLastConfiguration(t *testing.T) {
	node := func(id, addr string, incarnation byte) *fsm.Node {
		return &fsm.Node{Id: id, RaftAddr: addr, Incarnation: slices.Repeat([]byte{incarnation}, 16)}
	}
	self, other, wiped := node("n1", "127.0.0.1:1", 1), node("n2", "127.0.0.1:2", 2), node("n2", "127.0.0.1:2", 3)
	same := func(a, b *fsm.Node) bool { return a.Id == b.Id && string(a.Incarnation) == string(b.Incarnation) }
	admit := func(m *fsm.Node) *raft.Log { return nodeChange(t, fsm.Kind_ADMIT, m) }
	for _, tt := range []struct {
		name string
		log  []*raft.Log
		want *fsm.Node
	}{
		{"admitted and configured", []*raft.Log{admit(other), configuration(self, other)}, other},
		{"only admitted", []*raft.Log{admit(other)}, nil},
		{"configured before it is admitted", []*raft.Log{configuration(self, other), admit(other)}, nil},
		{"removed again", []*raft.Log{admit(other), configuration(self, other), configuration(self), nodeChange(t, fsm.Kind_DISMISS, other), configuration(self)}, nil},
		{"another one with its id was refused", []*raft.Log{admit(other), admit(wiped), configuration(self, other)}, other},
		{"replaced", []*raft.Log{admit(other), nodeChange(t, fsm.Kind_DISMISS, other), admit(wiped), configuration(self, wiped)}, wiped},
		{"neither", nil, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			meta := &fsm.Meta{ClusterId: slices.Repeat([]byte{1}, 16), Nodes: []*fsm.Node{self}, AppliedIndex: 1}
			log := raft.NewInmemStore()
			for i, entry := range append([]*raft.Log{configuration(self)}, tt.log...) {
				entry.Index, entry.Term = uint64(i)+1, 1
				if err := log.StoreLog(entry); err != nil {
					t.Fatal(err)
				}
			}
			p := PendingNodes{Log: log}
			_, until, err := p.configuration(meta)
			if err != nil {
				t.Fatal(err)
			}
			want := []*fsm.Node{self}
			if tt.want != nil {
				want = append(want, tt.want)
			}
			got, changed, err := p.foresee(meta, until)
			if err != nil || !slices.EqualFunc(got.Nodes, want, same) {
				t.Errorf("the nodes are %v (%v), want %v", got.GetNodes(), err, want)
			}
			if tt.want != nil && changed >= until {
				t.Errorf("the last change is entry %d, after the configuration %d", changed, until)
			}
		})
	}
}
