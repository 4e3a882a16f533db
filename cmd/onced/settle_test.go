package main

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// askable is a service that answers questions about its requests correctly, except for one fault.
type askable struct {
	fault string
	mu    sync.Mutex
	rows  map[string]*askableRow
}

// askableRow is its row for an operation.
type askableRow struct {
	refused int
	begun   bool
	status  string // of the answer, once there is one
}

const askableBody = "charged"

func (s *askable) rowOf(r *http.Request) (row *askableRow, fence int) {
	name := r.Header.Get("Onced-Operation")
	if s.rows[name] == nil {
		s.rows[name] = new(askableRow)
	}
	fence, _ = strconv.Atoi(r.Header.Get("Onced-Fence"))
	return s.rows[name], fence
}

// ServeHTTP does the work of /charges, which takes half a second, and answers questions at
// /charges/outcome.
func (s *askable) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	row, fence := s.rowOf(r)
	if s.fault == "breaks off" && fence == nextFence {
		panic(http.ErrAbortHandler)
	}
	if r.URL.Path == "/charges/outcome" {
		s.outcome(w, r, row, fence)
		return
	}
	switch {
	case fence <= row.refused && s.fault != "late", s.fault == "refuses all":
		if s.fault != "conflict" {
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusServiceUnavailable)
		} else {
			w.WriteHeader(http.StatusConflict)
		}
		return
	case r.Header.Get("X-Tenant") != "a":
		w.WriteHeader(http.StatusForbidden)
		return
	}
	row.begun = s.fault != "begins unseen"
	if s.fault != "fast" {
		s.mu.Unlock()
		select {
		case <-time.After(500 * time.Millisecond):
		case <-r.Context().Done():
			time.Sleep(50 * time.Millisecond) // a rollback takes time
		}
		s.mu.Lock()
	}
	fails := r.Header.Get("X-Fails") != ""
	if s.fault == "rolls back" && (fails || r.Context().Err() != nil) {
		row.begun = false
	} else if !fails {
		row.status = "201"
	}
	if fails {
		status, _ := strconv.Atoi(r.Header.Get("X-Fails"))
		w.WriteHeader(status)
		return
	}
	w.Header().Set("Content-Type", "text/x")
	w.WriteHeader(http.StatusCreated)
	_, _ = w.Write([]byte(askableBody))
}

func (s *askable) outcome(w http.ResponseWriter, r *http.Request, row *askableRow, fence int) {
	if s.fault == "no path" {
		http.NotFound(w, r)
		return
	}
	if s.fault != "no fence" {
		w.Header().Set("Onced-Fence", strconv.Itoa(fence))
	}
	switch {
	case row.status != "" && s.fault != "forgets":
		outcome := row.status
		if s.fault == "status" {
			outcome = "200"
		}
		w.Header().Set("Onced-Outcome", outcome)
		if s.fault != "type" {
			w.Header().Set("Content-Type", "text/x")
		}
		if s.fault != "body" {
			_, _ = w.Write([]byte(askableBody))
		}
	case s.fault == "pending", row.begun && s.fault != "forgets":
		w.Header().Set("Onced-Outcome", "pending")
	default:
		row.refused = fence
		w.Header().Set("Onced-Outcome", "none")
	}
}

func TestSettleCheckSaysWhichPromiseIsBroken(t *testing.T) {
	for fault, tc := range map[string]struct {
		lines string // how each begins: with o, w or n for ok, warning and not tried
		want  string // the error, or one of the lines
	}{
		"":              {"ooooooon", ""},
		"no path":       {"", "answered the question with 404: answer POST /charges/outcome with 200"},
		"no fence":      {"", `has Onced-Fence "", and not "2": copy that header from the question`},
		"pending":       {"", `answered Onced-Outcome "pending": store that you refuse`},
		"late":          {"o", "which came late (201): it would be done twice"},
		"conflict":      {"o", "refused with 409, which is recorded as the final answer"},
		"refuses all":   {"oo", "is refused too (503): the request would never run"},
		"breaks off":    {"oo", "the next attempt (POST /charges): 127.0.0.1:"},
		"forgets":       {"ooo", "says that nothing was done: it would be done twice"},
		"status":        {"ooo", `answered Onced-Outcome "200", and not "201"`},
		"body":          {"ooo", "sent another body (0 bytes)"},
		"type":          {"ooo", `sent Content-Type "text/plain; charset=utf-8", and not "text/x"`},
		"begins unseen": {"oooo", "then answered that request with 201: if it dies at such a moment, the work is done twice"},
		"rolls back":    {"ooooow", "did its work and then failed (500), the service says that nothing was done: with unknown: [500] the work is done twice"},
	} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			server := httptest.NewServer(&askable{fault: fault, rows: map[string]*askableRow{}})
			defer server.Close()
			out, err := runSettleCheck(t, server, "--failing-header", "X-Fails: 500")
			lines := ""
			for line := range strings.Lines(out) {
				lines += line[:1]
			}
			if lines != tc.lines {
				t.Errorf("the lines are %s, want %s:\n%s", lines, tc.lines, out)
			}
			if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want %s", err, tc.want)
			}
		})
	}
}

func runSettleCheck(t *testing.T, server *httptest.Server, flags ...string) (string, error) {
	var out bytes.Buffer
	err := run(t.Context(), append([]string{"settle", "check", server.URL + "/charges/outcome", "--path", "/charges", "--header", "X-Tenant: a"}, flags...), nil, &out, nil)
	return out.String(), err
}

// TestSettleCheckSaysWhatItCannotTry has a service that answers at once, and no request that fails.
func TestSettleCheckSaysWhatItCannotTry(t *testing.T) {
	server := httptest.NewServer(&askable{fault: "fast", rows: map[string]*askableRow{}})
	defer server.Close()
	out, err := runSettleCheck(t, server)
	for _, want := range []string{"works on, since it answers in", "whose connection ends", "an error after the work was done", "a crash"} {
		if !strings.Contains(out, "\nnot tried: ") || !strings.Contains(out, want) {
			t.Errorf("%q is missing in\n%s", want, out)
		}
	}
	if err != nil {
		t.Error(err)
	}
	if out, err := runSettleCheck(t, server, "--failing-header", "X-Fails: 402"); err != nil || !strings.Contains(out, "was refused with 402") {
		t.Errorf("a declined card: %v\n%s", err, out)
	}
	if _, err := runSettleCheck(t, server, "--failing-body", "x"); err == nil || !strings.Contains(err.Error(), "was answered with 201: it has to do the work and then fail") {
		t.Errorf("a request that does not fail: %v", err)
	}
}

func TestSettleCheckNeedsARequestThatSucceeds(t *testing.T) {
	server := httptest.NewServer(&askable{rows: map[string]*askableRow{}})
	defer server.Close()
	for args, want := range map[string]string{
		"--path /charges":                   "failed with 403: give a request that succeeds",
		"--path charges":                    `--path "charges" is not a path, such as /charges`,
		"--path /charges --header x":        `--header "x" is not NAME:VALUE`,
		"--path /charges --settle-header x": "--settle-header and --settle-header-file go together",
		"--path /charges --body @/nowhere":  "read body: open /nowhere: no such file",
		"":                                  "missing flags: --path=PATH",
		"--path /charges --not-recorded 503 --timeout 0s": "--timeout 0s: use more than 0s",
	} {
		err := run(t.Context(), append([]string{"settle", "check", server.URL + "/charges/outcome"}, strings.Fields(args)...), nil, new(bytes.Buffer), nil)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", args, err, want)
		}
	}
}
