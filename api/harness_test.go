package api

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/shed"
)

var _ Cluster = (*cluster.Node)(nil)

// node is a cluster of one node without a log. It has a real state machine, each command is one
// entry, and tests set its clock.
type node struct {
	*fsm.Machine // serves the reads

	mu       sync.Mutex
	now      int64
	index    uint64
	requests byte
	changed  chan struct{} // closed and replaced after every entry
	unique   []string      // --unique
	gate     *shed.Gate
	refusal  error // of CheckOverload
	cramped  bool  // it has no room for a copy
	began    int   // number of calls of Begin

	// If set, the next calls return these instead.
	err       error
	notReady  error
	later     *fsm.Token // an entry that only a later release can read
	status    status.Cluster
	leaders   status.Leadership
	uses      cluster.TokenUses
	admin     []string
	backup    []byte
	backupErr error
	// checkTime is how long Backup takes before it reports its progress.
	checkTime time.Duration
	// inBegin, if set, is called in Begin before anything else.
	inBegin func()
	// afterBegin, if set, is called once a claim was applied.
	afterBegin func()
	// afterBarrier, if set, is called once a barrier was applied.
	afterBarrier func()
}

const startTime = 1_700_000_000_000

// firstID is the id of the first resource, if that is a new node's first request.
var firstID = func() string {
	n := newNodeAt(new(testing.T), fsm.FeatureLevel)
	return n.apply(&fsm.Command{
		Kind: fsm.Kind_CREATE, Surface: fsm.Surface_SURFACE_CREATE, Namespace: "default", Key: "k", Ttl: 1000, Resource: fsm.NewResource(nil),
	}).Record.ResourceId
}()

func newNode(t testing.TB) *node { return newNodeAt(t, fsm.FeatureLevel) }

func newNodeAt(t testing.TB, level uint32) *node {
	t.Helper()
	machine, err := fsm.Open(store.NewMem())
	if err != nil {
		t.Fatal(err)
	}
	n := &node{Machine: machine, gate: shed.NewGate(0), now: startTime, changed: make(chan struct{}), backup: []byte("backup")}
	n.status = status.Cluster{
		Node: "n1", Version: "test", ClusterID: "0198c0de-0000-7000-8000-000000000001", Leader: "n1", Term: 3,
		Nodes: []status.Node{
			{ID: "n1", RaftAddr: "127.0.0.1:7001", HTTPAddr: "127.0.0.1:8001", Voter: true, Healthy: true, AppliedIndex: 7, LastContact: new(status.Stamp(startTime)), SettingsDigest: "aa", TLS: "on", ClusterFile: "0123"},
			{ID: "n2", RaftAddr: "127.0.0.1:7002", Reason: "stopping", TLS: "unknown"},
		},
		ClusterTime: startTime, FeatureLevel: 1, Gateways: []status.Gateway{}, Unique: []status.UniqueField{},
	}
	bind := &fsm.Command{
		Kind: fsm.Kind_BIND, ClusterId: []byte("test"),
		Nodes: []*fsm.Node{{Id: "n1", RaftAddr: "127.0.0.1:7001", Incarnation: bytes.Repeat([]byte{1}, 16)}},
	}
	if o := n.apply(bind); o.Code != fsm.Code_OK {
		t.Fatalf("bind: %v %s", o.Code, o.Reason)
	}
	n.apply(&fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: level})
	return n
}

func (n *node) apply(c *fsm.Command) *fsm.Outcome {
	n.mu.Lock()
	defer n.mu.Unlock()
	if c.RequestId == nil {
		n.requests++
		c.RequestId = bytes.Repeat([]byte{n.requests}, 16)
	}
	command, err := c.MarshalVT()
	if err != nil {
		panic(err)
	}
	n.index++
	applied, err := n.Apply([]fsm.LogEntry{{Index: n.index, Term: 1, Data: fsm.EncodeEntry(n.now, [][]byte{command})}})
	if err != nil {
		panic(err)
	}
	close(n.changed)
	n.changed = make(chan struct{})
	return applied.Outcomes[0][0]
}

// advance moves cluster time on.
func (n *node) advance(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.now += d.Milliseconds()
}

func (n *node) Replay(c *fsm.Command) *fsm.Outcome {
	n.mu.Lock()
	defer n.mu.Unlock()
	rec, err := n.Lookup(c.Namespace, c.Key)
	if err != nil || rec.GetState() != fsm.State_COMPLETED || rec.ExpiresAt <= n.now || rec.Surface != c.Surface || !bytes.Equal(rec.Fingerprint, c.Fingerprint) {
		return nil
	}
	return &fsm.Outcome{Code: fsm.Code_REPLAY, Record: rec, Time: n.now}
}

func (n *node) NewKeys() *shed.Gate { return n.gate }

func (n *node) CheckOverload(*fsm.Command, shed.Turn) error { return n.refusal }

func (n *node) Begin(ctx context.Context, c *fsm.Command, wait time.Duration) (*fsm.Outcome, error) {
	if n.inBegin != nil {
		n.inBegin()
	}
	n.mu.Lock()
	n.began++
	n.mu.Unlock()
	if err := cmp.Or(n.err, ctx.Err()); err != nil {
		return nil, err
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		c.RequestId = nil
		o := n.apply(c)
		if n.afterBegin != nil {
			n.afterBegin()
		}
		if o.Code == fsm.Code_REPLAY && o.Record.Response == nil { // the state is large
			rec, err := n.Lookup(c.Namespace, c.Key)
			return &fsm.Outcome{Code: o.Code, Record: rec, Time: o.Time}, err
		}
		if o.Code != fsm.Code_IN_FLIGHT || wait == 0 {
			return o, nil
		}
		// Only tests whose other entries come later let requests wait.
		n.mu.Lock()
		changed := n.changed
		n.mu.Unlock()
		select {
		case <-changed:
		case <-timer.C:
			return o, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (n *node) Propose(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) {
	if err := cmp.Or(n.err, ctx.Err()); err != nil {
		return nil, err
	}
	return n.apply(c), nil
}

func (n *node) AwaitState(context.Context) error { return nil }

func (n *node) ReadBarrier(ctx context.Context) error {
	_, err := n.Propose(ctx, &fsm.Command{Kind: fsm.Kind_READ})
	if n.afterBarrier != nil {
		n.afterBarrier()
	}
	return err
}

func (n *node) Blocked(_ context.Context, after fsm.Key, limit int) ([]fsm.Held, error) {
	return n.Machine.Blocked(after, limit)
}

func (n *node) UniqueFields() cluster.UniqueFields {
	return cluster.UniqueFields{Meta: n.Meta(), Flags: n.unique}
}

func (n *node) AwaitUnique(context.Context, string) error { return cluster.ErrIndexing } // no leader builds an index here

func (n *node) RemoveUnique(ctx context.Context, field string) (*fsm.Outcome, error) {
	return n.Propose(ctx, &fsm.Command{Kind: fsm.Kind_REMOVE_UNIQUE, UniqueFields: []string{field}})
}

// withUnique gives the node of a service these fields in --unique.
func withUnique(fields ...string) func(*Config) {
	return func(c *Config) {
		n := c.Cluster.(*node)
		if n.unique = fields; n.UniqueFields().Shared() {
			for _, field := range fields {
				n.apply(cluster.AddCommand(field, false))
			}
		}
	}
}

func (n *node) HasRoomForCopy() bool { return !n.cramped }

// Followers are tested on real nodes.
func (n *node) AwaitLevel(context.Context, uint32) error { return errors.ErrUnsupported }
func (n *node) AwaitResource(context.Context, string, string) (bool, error) {
	return false, errors.ErrUnsupported
}

func (n *node) Full() bool { return false }

func (n *node) Now() int64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.now
}

func (n *node) Authenticate(_ context.Context, text string) (*fsm.Token, error) {
	if token := cmp.Or(n.later, n.Machine.Authenticate(text, n.Now())); token != nil {
		return token, nil
	}
	return nil, n.notReady
}

func (n *node) ExchangeTokenUses(context.Context) cluster.TokenUses { return n.uses }

func (n *node) ChangeToken(ctx context.Context, c *fsm.Command) (*fsm.Outcome, []string, error) {
	o, err := n.Propose(ctx, c)
	return o, nil, err
}

func (n *node) Status(ctx context.Context) (status.Cluster, error) {
	n.status.Records = status.RecordsOf(n.Meta())
	return n.status, cmp.Or(n.err, ctx.Err())
}
func (n *node) Ready() error                  { return n.notReady }
func (n *node) Leadership() status.Leadership { return n.leaders }

func (n *node) AddNode(ctx context.Context, id, addr string, voter bool) error {
	n.admin = append(n.admin, fmt.Sprint("add ", id, addr, voter))
	return cmp.Or(n.err, ctx.Err())
}

func (n *node) RemoveNode(ctx context.Context, id string) error {
	n.admin = append(n.admin, "remove "+id)
	return cmp.Or(n.err, ctx.Err())
}

func (n *node) Transfer(ctx context.Context, to string) error {
	n.admin = append(n.admin, "transfer "+to)
	return cmp.Or(n.err, ctx.Err())
}

func (n *node) Bootstrap(ctx context.Context) error {
	n.admin = append(n.admin, "bootstrap")
	return cmp.Or(n.err, ctx.Err())
}

func (n *node) Backup(ctx context.Context, w io.Writer, progress fsm.Progress) error {
	time.Sleep(n.checkTime)
	if err := progress.Report(37); err != nil {
		return err
	}
	if len(n.backup) > 0 {
		if _, err := w.Write(n.backup); err != nil {
			return err
		}
	}
	return cmp.Or(n.backupErr, ctx.Err())
}

// service is the API of a node. Every response, and every accepted request, is checked against
// openapi.yaml.
type service struct {
	t       testing.TB
	node    *node
	handler http.Handler
	log     *bytes.Buffer
	// unchecked turns these checks off for fuzz tests, as they take most of the time.
	unchecked bool
	// gone makes every client close its sending side after its request.
	gone bool
}

// newConfig returns the default configuration of a node.
func newConfig(n *node) Config {
	return Config{
		Cluster: n, TTL: 24 * time.Hour, Lease: 30 * time.Second, MaxBody: 1 << 20, MaxWait: 30 * time.Second, MaxInFlight: 4096, MaxWaiters: 1024,
		IsOperator: (*cert.Keeper)(nil).IsOperator, Log: slog.New(slog.DiscardHandler),
	}
}

func newService(t testing.TB, change ...func(*Config)) *service {
	t.Helper()
	s := &service{t: t, node: newNode(t), log: new(bytes.Buffer)}
	cfg := newConfig(s.node)
	cfg.Log = slog.New(slog.NewTextHandler(s.log, nil))
	for _, f := range change {
		f(&cfg)
	}
	s.handler = New(cfg)
	return s
}

// response is an HTTP response that a test has received.
type response struct {
	t      testing.TB
	status int
	header http.Header
	body   string
}

// send sends a request. headers are alternating names and values.
func (s *service) send(method, path, body string, headers ...string) *response {
	s.t.Helper()
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	if body != "" {
		r.Header.Set("Content-Type", "application/json")
	}
	for i := 0; i < len(headers); i += 2 {
		if headers[i] == "Content-Type" {
			r.Header.Del("Content-Type")
		}
		r.Header.Add(headers[i], headers[i+1])
	}
	a := s.serve(r)
	if a.status < 300 {
		s.checkRequestDocumented(r, body)
	}
	return a
}

func (s *service) serve(r *http.Request) *response {
	s.t.Helper()
	w := httptest.NewRecorder()
	if s.gone {
		ctx, cancel := context.WithCancel(r.Context())
		cancel()
		r = r.WithContext(ctx)
	}
	s.handler.ServeHTTP(w, r)
	header := http.Header{}
	for name, values := range w.Result().Header {
		header[http.CanonicalHeaderKey(name)] = values
	}
	a := &response{s.t, w.Code, header, w.Body.String()}
	s.checkDocumented(r, a)
	return a
}

func (a *response) wants(status int) *response {
	a.t.Helper()
	if a.status != status {
		a.t.Fatalf("status %d, want %d: %s", a.status, status, a.body)
	}
	return a
}

// wantsProblem checks that the response is a problem of this type, and returns it.
func (a *response) wantsProblem(status int, slug string) map[string]any {
	a.t.Helper()
	a.wants(status)
	var p map[string]any
	if err := json.Unmarshal([]byte(a.body), &p); err != nil {
		a.t.Fatalf("problem %q: %v", a.body, err)
	}
	if p["type"] != "urn:onced:"+slug || p["status"] != float64(status) || p["title"] == "" || p["detail"] == "" {
		a.t.Fatalf("problem %s, want type %s with status %d, title and detail", a.body, slug, status)
	}
	if _, ok := p["retryable"].(bool); !ok {
		a.t.Fatalf("problem %s does not say whether it is retryable", a.body)
	}
	if got := a.header.Get("Content-Type"); got != "application/problem+json" {
		a.t.Fatalf("problem with media type %q", got)
	}
	return p
}

// wantsHeader checks a header. "" means that it must be absent.
func (a *response) wantsHeader(name, value string) *response {
	a.t.Helper()
	if got := a.header.Get(name); got != value {
		a.t.Fatalf("%s: %q, want %q", name, got, value)
	}
	return a
}

// json returns the body, decoded.
func (a *response) json() map[string]any {
	a.t.Helper()
	var v map[string]any
	if err := json.Unmarshal([]byte(a.body), &v); err != nil {
		a.t.Fatalf("body %q: %v", a.body, err)
	}
	return v
}

// fence returns the fence of a granted claim.
func (a *response) fence() int {
	a.t.Helper()
	f, ok := a.wants(http.StatusCreated).json()["fence"].(float64)
	if !ok {
		a.t.Fatalf("no fence in %s", a.body)
	}
	return int(f)
}

var errBroken = errors.New("the disk is on fire")
