package peer

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"github.com/onced/onced/fsm"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// echo responds to each line on c with the sender's id and the line.
func echo(_ context.Context, c net.Conn, from string) {
	lines := bufio.NewScanner(c)
	for lines.Scan() {
		fmt.Fprintf(c, "%s: %s\n", from, lines.Text())
	}
}

// wantEcho checks that c leads to an echo that knows who dialled.
func wantEcho(t *testing.T, c net.Conn, from string) {
	t.Helper()
	fmt.Fprintln(c, "hello")
	got, err := bufio.NewReader(c).ReadString('\n')
	if want := from + ": hello\n"; got != want || err != nil {
		t.Fatalf("read %q, %v, want %q", got, err, want)
	}
}

// wantHungUp checks that the far end closes c.
func wantHungUp(t *testing.T, c net.Conn) {
	t.Helper()
	_ = c.SetReadDeadline(time.Now().Add(testTimeout))
	_, err := c.Read(make([]byte, 1))
	if e := net.Error(nil); err == nil || errors.As(err, &e) && e.Timeout() {
		t.Errorf("the connection is open: %v", err)
	}
}

func wantRefusal(t *testing.T, err error, want Code, by string) {
	t.Helper()
	var r *Refusal
	if !errors.As(err, &r) || r.Code != want || r.By != by {
		t.Errorf("error %v, want a refusal with code %d by %s", err, want, by)
	}
}

// connect dials n by hand, sends p, and returns the response.
func (n *machine) connect(p preface) (net.Conn, response) {
	t := n.s.t
	t.Helper()
	c, err := net.Dial("tcp", n.addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	if _, err := c.Write(p.encode()); err != nil {
		t.Fatal(err)
	}
	a, err := readResponse(c)
	if err != nil {
		t.Fatal(err)
	}
	return c, a
}

func TestCommandsReachTheirHandlerWithWhoSentThem(t *testing.T) {
	s := formedSite(t)
	n1, n2 := s.nodes["n1"], s.nodes["n2"]
	_, err := n1.t.DialCommands(n1.ctx(), "n2")
	wantRefusal(t, err, CodeNotReady, "n2")
	n2.t.HandleCommands(echo)
	c, err := n1.t.DialCommands(n1.ctx(), "n2")
	if err != nil {
		t.Fatal(err)
	}
	wantEcho(t, c, "n1")
	_, err = n1.t.DialCommands(n1.ctx(), "n9")
	wantError(t, err, "n9", "not a node")
}

func TestRaftDialsByIDAndAddressAndAccepts(t *testing.T) {
	s := formedSite(t)
	n1, n2 := s.nodes["n1"], s.nodes["n2"]
	dialer := n1.t.RaftLayer()
	_, err := dialer.Dial(RaftTarget("n2", raft.ServerAddress(n2.addr)), testTimeout)
	wantRefusal(t, err, CodeNotReady, "n2")

	layer := n2.t.RaftLayer()
	if layer.Addr().String() != n2.addr {
		t.Errorf("raft's address is %s, want %s", layer.Addr(), n2.addr)
	}
	served := make(chan struct{})
	go func() {
		defer close(served)
		for {
			c, err := layer.Accept()
			if err != nil {
				return
			}
			echo(t.Context(), c, "raft")
			c.Close()
		}
	}()
	c, err := dialer.Dial(RaftTarget("n2", raft.ServerAddress(n2.addr)), testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	wantEcho(t, c, "raft")
	c.Close()
	_, err = dialer.Dial(RaftTarget("n2", raft.ServerAddress(s.machine("elsewhere").addr)), testTimeout)
	wantError(t, err, "no node of this cluster has that id and address")
	_, err = dialer.Dial(RaftTarget("n3", raft.ServerAddress(n2.addr)), testTimeout)
	wantError(t, err, "no node of this cluster has that id and address")

	if err := layer.Close(); err != nil {
		t.Fatal(err)
	}
	<-served
	_, err = dialer.Dial(RaftTarget("n2", raft.ServerAddress(n2.addr)), testTimeout)
	wantRefusal(t, err, CodeNotReady, "n2")
}

func TestNodeWithoutItsDataNeitherDialsNorRespondsForRaft(t *testing.T) {
	s := formedSite(t)
	n1, n2 := s.nodes["n1"], s.nodes["n2"]
	n1.t.RaftLayer()
	n2.restartEmpty().t.RaftLayer()
	_, err := n1.t.RaftLayer().Dial(RaftTarget("n2", raft.ServerAddress(n2.addr)), testTimeout)
	wantRefusal(t, err, CodeReplaced, "n2")
	n1.says("a peer refuses this node", "peer=n2", "n2 runs on another data directory than n1 knows it by: is its volume mounted?", "remove the node with `onced node remove n2`", "--join "+n1.addr)
	n2.says("refused a peer", "peer=n1", "for=raft", "unless it awaits a bootstrap", "A disk is lost")
	_, err = n2.t.RaftLayer().Dial(RaftTarget("n1", raft.ServerAddress(n1.addr)), testTimeout)
	wantError(t, err, "no node of this cluster")

	cluster, _ := n1.t.Roster()
	_, a := n1.connect(preface{
		Purpose: forRaft, ID: "n2", Incarnation: tag(n2.dir.Incarnation()), Cluster: tag(cluster),
		WantID: "n1", WantIncarnation: tag(n1.dir.Incarnation()),
	})
	if a.Code != CodeReplaced {
		t.Errorf("response %+v", a)
	}
}

func TestConnectionsOfANodeThatLeftAreClosed(t *testing.T) {
	s := formedSite(t)
	n1, n2, n3 := s.nodes["n1"], s.nodes["n2"], s.nodes["n3"]
	for _, n := range s.nodes {
		n.t.HandleCommands(echo)
	}
	dial := func(from, to *machine) net.Conn {
		c, err := from.t.DialCommands(from.ctx(), to.id)
		if err != nil {
			t.Fatal(err)
		}
		wantEcho(t, c, from.id)
		return c
	}
	in, out, stays := dial(n2, n1), dial(n1, n2), dial(n3, n1)
	cluster, three := n1.t.Roster()
	n1.t.SetNodes(cluster, []*fsm.Node{three[0], three[2]}, 9)
	wantHungUp(t, in)
	wantHungUp(t, out)
	wantEcho(t, stays, "n3")
	_, err := n2.t.DialCommands(n2.ctx(), "n1")
	wantRefusal(t, err, CodeUnknownNode, "n1")
	n2.says("a peer refuses this node", "peer=n1", "if it was removed")

	n1.t.SetNodes(cluster, three, 8)
	if _, nodes := n1.t.Roster(); len(nodes) != 2 {
		t.Errorf("an older table replaced a newer one: %v", nodes)
	}
	n1.restart()
	if _, nodes := n1.t.Roster(); len(nodes) != 2 {
		t.Errorf("after a restart the table is %v", nodes)
	}
}

func TestNodeThatLeftWhileItWasDialledIsNotConnected(t *testing.T) {
	s := formedSite(t)
	n1 := s.nodes["n1"]
	_, nodes := n1.t.Roster()
	gone := node{ID: nodes[1].Id, Incarnation: wiped}
	wantError(t, n1.t.track(&conn{t: n1.t, peer: gone}, forRaft), "n2 is not a node of this cluster any more")
}

func TestTableThatCannotBeUsedChangesNothing(t *testing.T) {
	s := formedSite(t)
	n1 := s.nodes["n1"]
	cluster, three := n1.t.Roster()
	n1.t.SetNodes(tag{9}.bytes(), three, 9)
	n1.says("the state of another cluster", "level=ERROR")
	n1.t.SetNodes(cluster, nil, 9)
	n1.says("cannot be used", "level=ERROR")
	if got, nodes := n1.t.Roster(); string(got) != string(cluster) || len(nodes) != 3 {
		t.Errorf("the table is %x, %v", got, nodes)
	}
}

func TestRefusalIsLoggedOnceForEachPeerAndReason(t *testing.T) {
	s := formedSite(t)
	n1 := s.nodes["n1"]
	cluster, _ := n1.t.Roster()
	for range 5 {
		for _, id := range []string{"n2", "n3", "x1", "x2"} {
			_, a := n1.connect(preface{Purpose: forRaft, ID: id, Incarnation: wiped, Cluster: tag(cluster), WantID: "n1", WantIncarnation: tag(n1.dir.Incarnation())})
			if a.Code == accepted || a.ID != "n1" || string(a.Incarnation.bytes()) != string(n1.dir.Incarnation()) {
				t.Errorf("response %+v", a)
			}
		}
	}
	n1.stop()
	// All unknown ids count as one, because a stranger can make up any number of them.
	if got := strings.Count(n1.logs.String(), "refused a peer"); got != 3 {
		t.Errorf("%d lines, want 3:\n%s", got, n1.logs)
	}
}

func TestSilentAndSenselessConnectionsAreClosed(t *testing.T) {
	s := newSite(t, "n1")
	n1 := s.nodes["n1"]
	n1.preface = 20 * time.Millisecond
	n1.start()
	for _, sent := range []string{"", "onced\x01", "GET / HTTP/1.1\r\nHost: n1\r\n\r\n", strings.Repeat("\xff", 4096)} {
		c, err := net.Dial("tcp", n1.addr)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.WriteString(c, sent)
		wantHungUp(t, c)
		c.Close()
	}
	n1.says("refused a connection that is not a peer's", "from=127.0.0.1", "level=WARN")
}

func TestOtherVersionIsToldSo(t *testing.T) {
	s := newSite(t, "n1")
	n1 := s.nodes["n1"].start()
	c, err := net.Dial("tcp", n1.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	b := examplePreface().encode()[:frameHeader]
	b[len(magic)]++
	if _, err := c.Write(b); err != nil {
		t.Fatal(err)
	}
	if a, err := readResponse(c); err != nil || a.Code != CodeVersion || a.Reason == "" {
		t.Errorf("response %+v, %v", a, err)
	}
}

// A flood of connections that say nothing: each new one closes the oldest. Those of nodes stay.
func TestUnprovenConnectionsAreBounded(t *testing.T) {
	s := newSite(t, "n1")
	n1, n2 := s.nodes["n1"], s.machine("n2")
	n1.maxPending = 2
	n1.start()
	s.wantFormed("n1")
	n1.t.HandleCommands(echo)
	cluster, nodes := n1.t.Roster()
	n1.t.SetNodes(cluster, append(nodes, &fsm.Node{Id: "n2", RaftAddr: n2.addr, Incarnation: inc2.bytes()}), 1)
	node, a := n1.connect(preface{Purpose: forCommands, ID: "n2", Incarnation: inc2, Cluster: tag(cluster), WantID: "n1", WantIncarnation: tag(n1.dir.Incarnation())})
	if a.Code != accepted {
		t.Fatalf("response %+v", a)
	}
	var silent []net.Conn
	for range 3 {
		c, err := net.Dial("tcp", n1.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		silent = append(silent, c)
	}
	wantHungUp(t, silent[0])
	n1.says("too many connections", "level=WARN")
	wantEcho(t, node, "n2")
}

// lateListener accepts one connection while it is closed.
type lateListener struct {
	net.Listener
	late   chan net.Conn
	closed chan struct{}
}

func (l *lateListener) Accept() (net.Conn, error) {
	<-l.closed
	if c, ok := <-l.late; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l *lateListener) Close() error {
	near, far := net.Pipe()
	l.late <- near
	close(l.late)
	close(l.closed)
	_, _ = far.Read(make([]byte, 1)) // until it is hung up
	return l.Listener.Close()
}

func TestAConnectionThatComesWhileTheNodeStopsIsNoNews(t *testing.T) {
	s := newSite(t, "n1")
	n1 := s.nodes["n1"]
	l := &lateListener{Listener: n1.port.release(), late: make(chan net.Conn, 1), closed: make(chan struct{})}
	n1.port = nil
	var err error
	if n1.dir, err = OpenDir(n1.path, n1.id); err != nil {
		t.Fatal(err)
	}
	defer n1.dir.Close()
	tr, err := Listen(Config{Dir: n1.dir, Addr: n1.addr, Peers: n1.list, Listen: listenOn(l), Log: slog.New(slog.NewTextHandler(n1.logs, nil))})
	if err != nil {
		t.Fatal(err)
	}
	if err := tr.Close(); err != nil {
		t.Error(err)
	}
	if said := n1.logs.String(); said != "" {
		t.Errorf("it said %s", said)
	}
}

func TestPortThatIsTakenIsNamed(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	addr := l.Addr().String()
	_, err = Listen(Config{Dir: mustOpenDir(t, t.TempDir(), "n1"), Addr: addr})
	wantError(t, err, addr, "in use by another process", "--raft-addr")
}

func TestListThatCannotWorkIsRefused(t *testing.T) {
	d := mustOpenDir(t, t.TempDir(), "n1")
	for word, list := range map[string][]Peer{
		"host:port":    {{"n1", "a:1"}, {"n2", "b"}},
		"use 1 to 64":  {{"n1", "a:1"}, {"n 2", "b:1"}},
		"listed twice": {{"n1", "a:1"}, {"n1", "b:1"}},
	} {
		_, err := Listen(Config{Dir: d, Addr: "a:1", Peers: list})
		wantError(t, err, "list of peers", word)
	}
}

func TestDialEndsWithItsContext(t *testing.T) {
	s := formedSite(t)
	n1 := s.nodes["n1"]
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, err := n1.t.Hello(ctx, l.Addr().String())
		ended <- err
	}()
	c, err := l.Accept() // which never responds
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	cancel()
	select {
	case err := <-ended:
		if err == nil {
			t.Error("no error")
		}
	case <-time.After(testTimeout / 2): // the handshake's own limit is testTimeout
		t.Error("the dial goes on")
	}
}

func TestCloseEndsEveryConnectionAndWaits(t *testing.T) {
	s := formedSite(t)
	n1, n2 := s.nodes["n1"], s.nodes["n2"]
	ended := make(chan struct{})
	n2.t.HandleCommands(func(ctx context.Context, c net.Conn, _ string) {
		fmt.Fprintln(c, "here")
		<-ctx.Done()
		close(ended)
	})
	layer := n2.t.RaftLayer()
	raftConn, err := n1.t.RaftLayer().Dial(RaftTarget("n2", raft.ServerAddress(n2.addr)), testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	taken, err := layer.Accept()
	if err != nil {
		t.Fatal(err)
	}
	c, err := n1.t.DialCommands(n1.ctx(), "n2")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	if err := n2.t.Close(); err != nil {
		t.Fatal(err)
	}
	select {
	case <-ended:
	default:
		t.Error("Close did not wait for the handler")
	}
	wantHungUp(t, raftConn)
	wantHungUp(t, taken)
	if _, err := layer.Accept(); err == nil {
		t.Error("raft still accepts")
	}
	if _, err := n2.t.DialCommands(n2.ctx(), "n1"); err == nil {
		t.Error("a closed transport dials")
	}
}

func mustListen(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}
