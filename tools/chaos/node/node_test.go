//go:build linux

package node

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/loopback"
	programs "github.com/onced/onced/internal/tests/process"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// patience bounds every wait. It is generous, so that no test fails because the machine
// is slow.
const patience = 45 * time.Second

// single is a cluster of one node.
type single struct {
	*testing.T
	*Node
}

func startSingle(t *testing.T) *single {
	t.Helper()
	bin, err := programs.Onced()
	if err != nil {
		t.Fatal(err)
	}
	transport := &http.Transport{}
	t.Cleanup(transport.CloseIdleConnections)
	dir, addrs := t.TempDir(), loopback.FreeFor(t, 2)
	s := &single{t, New(Config{
		ID: "n1", Binary: bin, DataDir: filepath.Join(dir, "data"), Log: filepath.Join(dir, "log"),
		HTTPAddr: addrs[0], RaftAddr: addrs[1], Scheme: "http", Client: &http.Client{Timeout: patience, Transport: transport},
	})}
	t.Cleanup(func() {
		if err := s.Kill(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
		if said, _ := s.Said(0); t.Failed() {
			t.Log(said)
		}
	})
	s.must(s.Start())
	s.awaitReady()
	return s
}

func (s *single) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *single) awaitReady() {
	s.Helper()
	eventually.True(s.T, "the node to be ready", func() bool { return s.Ready(s.Context()) })
}

func TestAProcessIsKilledStoppedAndStartedAgain(t *testing.T) {
	s := startSingle(t)
	if err := s.Start(); err == nil {
		t.Error("it was started twice")
	}
	_, err := s.Call(t.Context(), http.MethodPost, "/create", `{"idempotencyKey":"k","data":1}`)
	s.must(err)
	first := s.PID()
	s.must(s.Kill(t.Context()))
	s.must(s.Kill(t.Context()))
	if s.Up() || s.PID() != 0 || s.Pause() == nil {
		t.Error("a killed process is up")
	}
	from := s.LogSize()
	s.must(s.Start())
	s.awaitReady()
	if said, err := s.Said(from); err != nil || strings.Count(said, "msg=serving") != 1 {
		t.Errorf("at its second start it said %q, %v", said, err)
	}
	if s.PID() == first {
		t.Error("it is the same process")
	}
	view, err := s.View(t.Context())
	s.must(err)
	if view.Leader != "n1" || view.Term < 2 || len(view.Nodes) != 1 {
		t.Errorf("the view is %+v", view)
	}
	if n, err := s.Metric(t.Context(), "onced_is_leader"); err != nil || n != 1 {
		t.Errorf("the metric is %v, %v", n, err)
	}
	if _, err := s.Metric(t.Context(), "onced_is"); err == nil {
		t.Error("half a name is a metric")
	}
	if status, err := s.Terminate(t.Context()); err != nil || status != 0 {
		t.Errorf("exit status %d, %v", status, err)
	}
}

func TestAPausedProcessDoesNothingUntilItGoesOn(t *testing.T) {
	s := startSingle(t)
	s.must(s.Pause())
	stat := func() string {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", s.PID()))
		s.must(err)
		return strings.Fields(string(b))[2]
	}
	eventually.True(s.T, "the node to be stopped", func() bool { return stat() == "T" })
	if !s.Paused() {
		t.Error("it is not paused")
	}
	s.must(s.Resume())
	s.must(s.Resume())
	s.awaitReady()
	if s.Paused() {
		t.Error("it is paused")
	}
}

// TestTheClockOfOneProcessIsShifted reads the node's clock from the end of a lease: in a
// cluster of one, cluster time is that node's clock.
func TestTheClockOfOneProcessIsShifted(t *testing.T) {
	s := startSingle(t)
	clock := func(key string) time.Duration {
		t.Helper()
		b, err := s.Call(t.Context(), http.MethodPost, "/v1/keys/"+key+"/claim", `{"lease":"1h"}`)
		s.must(err)
		var claim struct {
			Ends time.Time `json:"lease_expires_at"`
		}
		s.must(json.Unmarshal(b, &claim))
		return time.Until(claim.Ends) - time.Hour
	}
	for i, offset := range []time.Duration{0, 25 * time.Hour, 25*time.Hour + 1500*time.Millisecond, 26 * time.Hour} {
		s.must(s.SetClock(offset))
		// The bounds are wide, as the response of a slow machine may be late.
		var off time.Duration
		eventually.True(s.T, "the node to be as far off as told", func() bool {
			i += 100
			off = clock(fmt.Sprint("k", i))
			return off > offset-patience && off < offset+patience
		})
		t.Logf("shifted by %v it is off by %v", offset, off)
	}
	s.must(s.Kill(t.Context()))
	if err := s.SetClock(time.Hour); err == nil {
		t.Error("the clock of a process that is gone is shifted")
	}
}

func TestOnlySamplesAreMetrics(t *testing.T) {
	m := parseMetrics("# HELP a b 1\nonced_is_leader 1\nonced_records{state=\"completed\"} 1e+06\nbroken x\n\n")
	if len(m) != 2 || m["onced_is_leader"] != 1 || m[`onced_records{state="completed"}`] != 1e6 {
		t.Errorf("metrics %v", m)
	}
}
