package peer

import (
	"context"
	"io"
	"log/slog"
	"net"
	"testing"

	"github.com/hashicorp/raft"
)

// move gives n another address. Nodes that start after that have it in their configured list of
// peers.
func (n *machine) move() {
	n.stop()
	l := mustListen(n.s.t)
	n.port, n.addr = hold(l), l.Addr().String()
	n.s.peers = append([]Peer(nil), n.s.peers...)
	for i, p := range n.s.peers {
		if p.ID == n.id {
			n.s.peers[i].Addr = n.addr
		}
	}
	for _, other := range n.s.nodes {
		other.list = n.s.peers
	}
}

func TestNodesThatHaveMovedAreFoundByTheList(t *testing.T) {
	s := formedSite(t)
	before := s.nodes["n2"].addr
	for _, n := range s.nodes {
		n.move()
	}
	s.start("n1", "n2", "n3")
	n1, n2 := s.nodes["n1"], s.nodes["n2"]
	n2.t.HandleCommands(echo)
	for range 2 { // the second dial begins with the new address
		c, err := n1.t.DialCommands(n1.ctx(), "n2")
		if err != nil {
			t.Fatal(err)
		}
		wantEcho(t, c, "n1")
		c.Close()
	}
	if err := n1.t.CheckPeers(n1.ctx()); err != nil {
		t.Error(err)
	}
	// Raft still asks for the old address. The dial must reach n2 at its new one.
	layer := n2.t.RaftLayer()
	if _, err := n1.t.RaftLayer().Dial(RaftTarget("n2", raft.ServerAddress(before)), testTimeout); err != nil {
		t.Error(err)
	}
	if c, err := layer.Accept(); err != nil {
		t.Error(err)
	} else {
		c.Close()
	}
}

func TestAnAddressThatTakesAllTheTimeIsTriedLastTheNextTime(t *testing.T) {
	s := formedSite(t)
	n1, n2 := s.nodes["n1"], s.nodes["n2"]
	old := n2.addr
	n2.move()
	n2.start()
	n2.t.HandleCommands(echo)
	timeUp := func() {}
	n1.dial = func(ctx context.Context, addr string) (net.Conn, error) {
		if addr == old { // like a firewall that drops packets
			timeUp()
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	n1.restart()
	for _, found := range []bool{false, true} {
		ctx, cancel := context.WithCancel(n1.ctx())
		timeUp = cancel
		c, err := n1.t.DialCommands(ctx, "n2")
		if (err == nil) != found {
			t.Errorf("n2 is found: %v (%v), want %v", err == nil, err, found)
		}
		if err == nil {
			c.Close()
		}
		cancel()
	}
}

func TestAnotherNodeAtTheAddressOfANodeIsNotTakenForIt(t *testing.T) {
	s := formedSite(t)
	n1, n2 := s.nodes["n1"], s.nodes["n2"]
	n2.move()
	n2.restartEmpty()
	n1.restart()
	_, err := n1.t.DialCommands(n1.ctx(), "n2")
	wantError(t, err, "dial n2 for commands", n2.addr+", where the list of peers has it", "another data directory")
	n1.says("a peer refuses this node", "address="+n2.addr, "another data directory")
}

func TestAListWithStrangersIsWarnedOf(t *testing.T) {
	s := newSite(t, "n1", "n2", "n3")
	n1 := s.nodes["n1"]
	n1.list = nil // as if it were misspelt
	n1.start()
	s.await("n1 to form a cluster of its own", func() bool { return n1.t.WhyNotFormed() == nil })
	n1.list = s.peers
	n1.restart()
	n1.says("level=WARN", "not in this node's cluster", "onced node add", `"no members"="n2=`+s.nodes["n2"].addr+",n3=")
}

func TestAListThatOnlyWorksOnOneHostIsRefusedForSeveral(t *testing.T) {
	const own = "0.0.0.0:7001"
	for _, tt := range []struct {
		name  string
		other string
		words []string
	}{
		{"the same port, so another host", "10.0.0.2:7001", []string{"n1=" + own, "n2 can reach", "--raft-advertise"}},
		{"another port, so perhaps the same host", "0.0.0.0:7002", nil},
		{"another port, and a name", "localhost:7002", nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l, err := Listen(Config{
				Dir: mustOpenDir(t, t.TempDir(), "n1"), Addr: own, Peers: []Peer{{"n1", own}, {"n2", tt.other}},
				Listen: listenOn(mustListen(t)), Log: slog.New(slog.NewTextHandler(io.Discard, nil)),
			})
			if err == nil {
				l.Close()
			}
			if tt.words != nil {
				wantError(t, err, tt.words...)
			} else if err != nil {
				t.Error(err)
			}
		})
	}
}
