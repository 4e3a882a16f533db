package main

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/virtual"
)

// askable is a service that responds to outcome checks about its requests correctly, except for one fault.
type askable struct {
	fault string
	mu    sync.Mutex
	rows  map[string]*askableRow
	// expiresAfter is the number of requests after which the token expires. With 0 it never does.
	expiresAfter, requests int
	// marks are the paths whose responses have Onced-Ledger.
	marks []string
}

// askableRow is its row for an operation.
type askableRow struct {
	refused     int
	begun       bool
	status      string // of the response, once there is one
	asked       chan struct{}
	fingerprint string
	failed      bool // its request did the work, and failed
	checks      int  // since then
}

const askableBody = "charged"

func (s *askable) rowOf(r *http.Request) (row *askableRow, fence int) {
	name := r.Header.Get("Onced-Operation")
	if s.rows[name] == nil {
		s.rows[name] = &askableRow{asked: make(chan struct{}, 1)}
	}
	fence, _ = strconv.Atoi(r.Header.Get("Onced-Fence"))
	return s.rows[name], fence
}

// work takes as long as the check's nth request needs.
func (row *askableRow) work(ctx context.Context, n int) {
	switch n {
	case 2: // the check learns from it how long the work takes
		time.Sleep(500 * time.Millisecond)
	case 3, 4, 5: // it asks about these
		select {
		case <-row.asked:
		case <-ctx.Done():
		}
	case 6: // it hangs up on this one
		<-ctx.Done()
	}
}

// markingWriter marks a response with its status, unless it has a mark.
type markingWriter struct {
	http.ResponseWriter
	sent bool
}

func (w *markingWriter) WriteHeader(status int) {
	if w.sent {
		return
	}
	w.sent = true
	w.Header().Set("Onced-Ledger", cmp.Or(w.Header().Get("Onced-Ledger"), strconv.Itoa(status)))
	w.ResponseWriter.WriteHeader(status)
}

func (w *markingWriter) Write(b []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	return w.ResponseWriter.Write(b)
}

// ServeHTTP does the work of /charges, and responds to outcome checks at /charges/outcome.
func (s *askable) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	row, fence := s.rowOf(r)
	if s.fault == "breaks off" && fence == 3 { // the first attempt that may run
		panic(http.ErrAbortHandler)
	}
	if fingerprint := r.Header.Get("Onced-Fingerprint"); slices.Contains(s.marks, r.URL.Path) && fingerprint != "" && (fingerprint != "none" || s.fault != "no probe") {
		marking := &markingWriter{ResponseWriter: w}
		defer marking.WriteHeader(http.StatusOK) // if nothing was written
		w = marking
		if s.fault == "mark 1" {
			w.Header().Set("Onced-Ledger", "1")
		}
	}
	if r.URL.Path == "/charges/outcome" {
		s.outcome(w, r, row, fence)
		select {
		case row.asked <- struct{}{}:
		default:
		}
		return
	}
	s.requests++
	switch {
	case s.fault == "hangs up" && s.requests >= 6: // before the check hangs up
		panic(http.ErrAbortHandler)
	case s.expiresAfter > 0 && s.requests > s.expiresAfter:
		w.WriteHeader(http.StatusUnauthorized)
		return
	case s.fault == "one host" && r.Host != "shop.example":
		w.WriteHeader(http.StatusBadRequest)
		return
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
	row.begun, row.fingerprint = s.fault != "begins unseen", r.Header.Get("Onced-Fingerprint")
	if n := s.requests; s.fault != "fast" && s.marks == nil {
		s.mu.Unlock()
		row.work(r.Context(), n)
		if r.Context().Err() != nil {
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
		row.failed = row.begun
		code, mark, marked := strings.Cut(r.Header.Get("X-Fails"), " marked ")
		if marked {
			w.Header().Set("Onced-Ledger", mark)
		}
		status, _ := strconv.Atoi(code)
		w.WriteHeader(status)
		return
	}
	w.Header().Set("Content-Type", "text/x")
	w.WriteHeader(http.StatusCreated)
	_, _ = w.Write([]byte(askableBody))
}

func (s *askable) outcome(w http.ResponseWriter, r *http.Request, row *askableRow, fence int) {
	if s.fault == "no path" || r.Header.Get("Onced-Method")+" "+r.Header.Get("Onced-Path") != "POST /charges" {
		http.NotFound(w, r)
		return
	}
	if s.fault == "wants a token" {
		w.WriteHeader(http.StatusUnauthorized)
		return
	}
	if s.fault != "no fence" {
		w.Header().Set("Onced-Fence", strconv.Itoa(fence))
	}
	if row.failed { // finish it at the third check
		if row.checks++; row.checks == 2 {
			w.WriteHeader(http.StatusInternalServerError)
			return
		} else if row.checks == 3 {
			row.status = "201"
		}
	}
	switch {
	case row.status != "" && row.fingerprint != r.Header.Get("Onced-Fingerprint") && s.fault != "any fingerprint":
		w.Header().Set("Onced-Outcome", "none")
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
		lines string // how each begins: with o, w, n or l for ok, warning, not tried or note, and left to you
		want  string // the error, or one of the lines
	}{
		"":              {"ooooooonl      l", ""},
		"wants a token": {"", "the gateway does not send the client's token"},
		"no path":       {"", "responded to the outcome check with 404: respond to POST /charges/outcome with 200"},
		"no fence":      {"", `has Onced-Fence "", and not "2": copy that header from the outcome check`},
		"pending":       {"", `reported Onced-Outcome "pending": store the check's Onced-Fence`},
		"late":          {"o", "delayed attempt (201), so the work would be done twice"},
		"conflict":      {"o", "rejected with 409, which the gateway records as the final response"},
		"refuses all":   {"oo", "is rejected too (503), so the request would never run"},
		"breaks off":    {"oo", "the next attempt (POST /charges): 127.0.0.1:"},
		"forgets":       {"ooo", "reports that nothing was done, so the work would be done twice"},
		"status":        {"ooo", `reported Onced-Outcome "200", and not "201"`},
		"body":          {"ooo", "original response: `charged`\n  outcome check:     ``"},
		"type":          {"ooo", `returned Content-Type "text/plain; charset=utf-8", and not "text/x"`},
		"begins unseen": {"oooo", "then completed that request with 201: if the service crashes at such a moment, the work is done twice"},
		"hangs up":      {"ooooo", "an interrupted request (POST /charges): 127.0.0.1:"},
		"rolls back":    {"ooooow", "did its work and then failed (500), the service reports that nothing was done, so the work would be done twice"},
	} {
		virtual.Run(t, fault, func(t *testing.T) {
			server := virtual.NewServer(t, &askable{fault: fault, rows: map[string]*askableRow{}})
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

func TestSettleCheckSaysWhetherTheServiceMarks(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		both := []string{"/charges", "/charges/outcome"}
		for want, service := range map[string]*askable{
			"note: the service does not mark":                     {fault: "fast"},
			"ok: the service marks":                               {marks: both},
			"Onced-Ledger: 1 names no status":                     {marks: both, fault: "mark 1"},
			"but the outcome check has not":                       {marks: both[:1]},
			"but the response to POST /charges has not":           {marks: both[1:]},
			`got Onced-Outcome "201", and not none`:               {marks: both, fault: "any fingerprint"},
			"the gateway's probe did not get":                     {marks: both, fault: "no probe"},
			"rejected with 409, which the gateway records as the": {marks: both, fault: "conflict"},
		} {
			service.rows = map[string]*askableRow{}
			server := virtual.NewServer(t, service)
			out, err := runSettleCheck(t, server, "--not-recorded", "409")
			if err != nil {
				out = "error: " + err.Error()
			}
			if passes := strings.HasPrefix(want, "ok:") || strings.HasPrefix(want, "note:"); !strings.Contains(out, want) || passes != (err == nil) {
				t.Errorf("want %q, got\n%s", want, out)
			}
		}
	})
}

func runSettleCheck(t *testing.T, server *httptest.Server, flags ...string) (string, error) {
	var out bytes.Buffer
	err := run(t.Context(), append([]string{"settle", "check", server.URL + "/charges/outcome", "--path", "/charges", "--header", "X-Tenant: a", "--timeout", "1m"}, flags...), nil, &out, nil)
	return out.String(), err
}

// TestSettleCheckSaysWhatItCannotTry has a service that responds at once, and no request that fails.
func TestSettleCheckSaysWhatItCannotTry(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		server := virtual.NewServer(t, &askable{fault: "fast", rows: map[string]*askableRow{}})
		out, err := runSettleCheck(t, server)
		for _, want := range []string{"in-flight request, because the service responds in", "in-flight request is closed", "an error after the work was done", "a crash"} {
			if !strings.Contains(out, "\nnot tried: ") || !strings.Contains(out, want) {
				t.Errorf("%q is missing in\n%s", want, out)
			}
		}
		if err != nil {
			t.Error(err)
		}
		if out, err := runSettleCheck(t, server, "--failing-header", "X-Fails: 402"); err == nil || !strings.Contains(err.Error(), "got the final status 402") {
			t.Errorf("an error that passes for a decline: %v\n%s", err, out)
		}
		if out, err := runSettleCheck(t, server, "--failing-header", "X-Fails: 400 marked 408"); err != nil || !strings.Contains(out, "failed (400), the outcome check returns 201") {
			t.Errorf("a 4xx that is not final: %v\n%s", err, out)
		}
		if _, err := runSettleCheck(t, server, "--failing-body", "x"); err == nil || !strings.Contains(err.Error(), "got status 201: it has to do the work and then fail") {
			t.Errorf("a request that does not fail: %v", err)
		}
	})
}

func TestSettleCheckNeedsARequestThatSucceeds(t *testing.T) {
	server := httptest.NewServer(&askable{rows: map[string]*askableRow{}})
	defer server.Close()
	for args, want := range map[string]string{
		"--path /charges":                   "with 403: your token is missing",
		"--path charges":                    `--path "charges" is not a path, such as /charges`,
		"--path /charges --header x":        `--header "x" is not NAME:VALUE`,
		"--path /charges --settle-header x": "--settle-header and --settle-header-file must be set together",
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

// The check sends seven requests. The token expires before each but the first, which is refused anyway.
func TestSettleCheckBlamesAnExpiredToken(t *testing.T) {
	t.Parallel()
	for valid := 1; valid < 7; valid++ {
		virtual.Run(t, strconv.Itoa(valid), func(t *testing.T) {
			server := virtual.NewServer(t, &askable{rows: map[string]*askableRow{}, expiresAfter: valid})
			out, err := runSettleCheck(t, server, "--failing-header", "X-Fails: 500")
			if err == nil || !strings.Contains(err.Error(), "with 401: your token") || strings.Contains(out+err.Error(), "twice") {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}

func TestSettleCheckNamesTheOperationsToCount(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		service := &askable{fault: "fast", rows: map[string]*askableRow{}}
		server := virtual.NewServer(t, service)
		out, err := runSettleCheck(t, server)
		if err != nil || !strings.Contains(out, "cannot see the service's own tables") {
			t.Fatalf("%v\n%s", err, out)
		}
		service.mu.Lock()
		defer service.mu.Unlock()
		for operation, row := range service.rows {
			if want := map[bool]string{true: "one", false: "none"}[row.status != ""]; !strings.Contains(out, operation+"  "+want) && !strings.Contains(out, operation+"  at most one") {
				t.Errorf("%s should be listed with %q:\n%s", operation, want, out)
			}
		}
	})
}

func TestSettleCheckSendsTheHostOfItsHeader(t *testing.T) {
	server := httptest.NewServer(&askable{fault: "one host", rows: map[string]*askableRow{}})
	defer server.Close()
	// Without X-Tenant the check ends at its second request.
	var out strings.Builder
	_ = run(t.Context(), []string{"settle", "check", server.URL + "/charges/outcome", "--path", "/charges", "--header", "Host: shop.example"}, nil, &out, nil)
	if !strings.Contains(out.String(), "releases the key (503)") {
		t.Errorf("the request had another host:\n%s", &out)
	}
}

func TestSettleCheckTellsATrailingSlashFromOtherRedirects(t *testing.T) {
	for to, want := range map[string]string{"/charges/outcome/": "trailing slash: use /charges/outcome/,", "/charges/outcome": "settle-repeat", "/login/": "settle-repeat"} {
		server := httptest.NewServer(http.RedirectHandler(to, http.StatusMovedPermanently))
		if _, err := runSettleCheck(t, server); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("a redirect to %s: %v", to, err)
		}
		server.Close()
	}
}
