package peer

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/tests/eventually"
)

// testTimeout bounds every wait for something that must happen.
const testTimeout = eventually.Timeout

// site is a set of nodes with the same list, each on a machine of its own.
type site struct {
	t     *testing.T
	peers []Peer
	nodes map[string]*machine
	bell  bell // rings with each line that a node logs
}

// node is one machine of a site. Its address and its directory outlive the
// transport that runs on it.
type machine struct {
	s    *site
	id   string
	addr string
	path string
	logs *logBuffer

	// How it is started.
	list            []Peer
	join            string
	awaitsBootstrap bool
	dial            func(context.Context, string) (net.Conn, error)
	preface         time.Duration
	maxPending      int
	certificates    *cert.Keeper

	port   *port // keeps the address until the first start
	dir    *Dir
	t      *Transport
	formed chan error
	cancel context.CancelFunc
}

func newSite(t *testing.T, ids ...string) *site {
	s := &site{t: t, nodes: map[string]*machine{}}
	for _, id := range ids {
		n := s.machine(id)
		s.peers = append(s.peers, Peer{ID: id, Addr: n.addr})
	}
	for _, n := range s.nodes {
		n.list = s.peers
	}
	return s
}

// machine adds a machine that is not on the list.
func (s *site) machine(id string) *machine {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		s.t.Fatal(err)
	}
	n := &machine{
		s: s, id: id, addr: l.Addr().String(), port: hold(l), logs: &logBuffer{bell: &s.bell},
		path: filepath.Join(s.t.TempDir(), id),
	}
	s.nodes[id] = n
	s.t.Cleanup(func() {
		n.stop()
		if n.port != nil {
			n.port.release().Close()
		}
	})
	return n
}

// start starts n. It looks for its cluster in the background.
func (n *machine) start() *machine {
	t := n.s.t
	t.Helper()
	var err error
	if n.dir, err = OpenDir(n.path, n.id); err != nil {
		t.Fatal(err)
	}
	var listen func(string) (net.Listener, error)
	if n.port != nil {
		listen, n.port = listenOn(n.port.release()), nil
	}
	n.t, err = Listen(Config{
		Dir: n.dir, Addr: n.addr, Peers: n.list, Join: n.join, AwaitBootstrap: n.awaitsBootstrap, Listen: listen,
		Log: slog.New(slog.NewTextHandler(n.logs, nil)), Certificates: n.certificates, Dial: n.dial,
		prefaceTimeout: cmp.Or(n.preface, testTimeout), maxPending: n.maxPending,
		pause: func() time.Duration { return 5 * time.Millisecond },
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.cancel, n.formed = cancel, make(chan error, 1)
	go func(form func(context.Context) error, done chan<- error) { done <- form(ctx) }(n.t.Form, n.formed)
	return n
}

func (n *machine) stop() {
	if n.t == nil {
		return
	}
	n.cancel()
	if err := n.t.Close(); err != nil {
		n.s.t.Error(err)
	}
	<-n.formed
	if err := n.dir.Close(); err != nil {
		n.s.t.Error(err)
	}
	n.t = nil
}

func (n *machine) restart() *machine { n.stop(); return n.start() }

// restartEmpty stops n and starts it with an empty directory.
func (n *machine) restartEmpty() *machine {
	n.stop()
	n.path += "x"
	return n.start()
}

func (s *site) start(ids ...string) {
	for _, id := range ids {
		s.nodes[id].start()
	}
}

// wantFormed waits until the named nodes belong to one cluster.
func (s *site) wantFormed(ids ...string) {
	s.t.Helper()
	var clusters []string
	for _, id := range ids {
		n := s.nodes[id]
		s.await(id+" to form", func() bool { return n.t.WhyNotFormed() == nil })
		cluster, nodes := n.t.Roster()
		if len(nodes) != len(s.peers) {
			s.t.Errorf("%s has the nodes %v", id, nodes)
		}
		clusters = append(clusters, string(cluster))
	}
	if slices.Sort(clusters); clusters[0] != clusters[len(clusters)-1] {
		s.t.Errorf("different clusters were formed: %x", clusters)
	}
}

func (s *site) wantUnformed(ids ...string) {
	s.t.Helper()
	for _, id := range ids {
		if s.nodes[id].t.WhyNotFormed() == nil {
			s.t.Errorf("%s belongs to a cluster", id)
		}
	}
}

// await waits until holds returns true. It checks that after each line that a node logs.
func (s *site) await(what string, holds func() bool) {
	s.t.Helper()
	late := time.After(testTimeout)
	for {
		logged := s.bell.next()
		if holds() {
			return
		}
		select {
		case <-logged:
		case <-late:
			for id, n := range s.nodes {
				s.t.Logf("%s: %s", id, n.logs)
			}
			s.t.Fatalf("waited in vain for %s", what)
		}
	}
}

// says waits until n has logged a line with all of the words.
func (n *machine) says(words ...string) {
	n.s.t.Helper()
	n.s.await(n.id+" to say "+strings.Join(words, " ... "), func() bool {
		return slices.ContainsFunc(n.logs.lines(), func(line string) bool {
			return !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(line, w) })
		})
	})
}

func (n *machine) node() *fsm.Node {
	return &fsm.Node{Id: n.id, RaftAddr: n.addr, Incarnation: n.dir.Incarnation()}
}

// node returns a node as its peers know it.
func (s *site) node(id string) node {
	n := s.nodes[id]
	return node{ID: id, Addr: n.addr, Incarnation: n.dir.identity().Incarnation}
}

func (n *machine) ctx() context.Context {
	ctx, cancel := context.WithTimeout(n.s.t.Context(), testTimeout)
	n.s.t.Cleanup(cancel)
	return ctx
}

// port is an address that no node serves yet. It closes connections at once.
type port struct {
	l    *net.TCPListener
	done chan struct{}
}

func hold(l net.Listener) *port {
	p := &port{l.(*net.TCPListener), make(chan struct{})}
	go func() {
		defer close(p.done)
		for {
			c, err := p.l.Accept()
			if err != nil {
				return
			}
			c.Close()
		}
	}()
	return p
}

// release returns the listener, for the node that serves the address from now on.
func (p *port) release() net.Listener {
	_ = p.l.SetDeadline(time.Unix(1, 0))
	<-p.done
	_ = p.l.SetDeadline(time.Time{})
	return p.l
}

// bell wakes all that wait for its next ring.
type bell struct {
	mu   sync.Mutex
	ring chan struct{}
}

func (b *bell) next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ring == nil {
		b.ring = make(chan struct{})
	}
	return b.ring
}

func (b *bell) rings() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ring != nil {
		close(b.ring)
		b.ring = nil
	}
}

type logBuffer struct {
	bell *bell
	mu   sync.Mutex
	b    bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	defer l.bell.rings()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func (l *logBuffer) lines() []string { return strings.Split(strings.TrimSpace(l.String()), "\n") }

// listenOn returns a Config.Listen that yields l.
func listenOn(l net.Listener) func(string) (net.Listener, error) {
	return func(string) (net.Listener, error) { return l, nil }
}
