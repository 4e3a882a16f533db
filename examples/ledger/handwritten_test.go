package main

import (
	"cmp"
	"database/sql"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

// handWritten calls the functions of ledger.sql itself, as a shop in Ruby or PHP does, with one bug.
// The input "fails" is charged, and then its request fails.
type handWritten struct {
	db  *database
	bug string
}

type sqlStep struct {
	work           bool
	input, headers string
	status         int
	body           []byte
}

func callSQL(db interface{ QueryRow(string, ...any) *sql.Row }, function string, values ...any) (s sqlStep, err error) {
	row := db.QueryRow("SELECT work, coalesce(input, ''), coalesce(headers, '{}'), coalesce(status, 0), body FROM "+function, values...)
	err = row.Scan(&s.work, &s.input, &s.headers, &s.status, &s.body)
	return s, err
}

func (h handWritten) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	step, err := h.step(r)
	if err != nil {
		step = sqlStep{status: http.StatusRequestTimeout, headers: "{}"}
		if h.bug == "marks a 500" || r.URL.Path == "/outcome" {
			step.status = http.StatusInternalServerError
		}
	}
	var headers map[string]string
	_ = json.Unmarshal([]byte(step.headers), &headers) // ledger.sql has made them
	for name, value := range headers {
		w.Header().Set(name, value)
	}
	if h.bug == "sends bytea as hex" {
		step.body = []byte(`\x` + hex.EncodeToString(step.body))
	}
	w.Header().Set("Onced-Ledger", strconv.Itoa(step.status))
	w.WriteHeader(step.status)
	_, _ = w.Write(step.body) // the check may have disconnected
}

func (h handWritten) step(r *http.Request) (sqlStep, error) {
	operation, fence, fingerprint := r.Header.Get("Onced-Operation"), r.Header.Get("Onced-Fence"), r.Header.Get("Onced-Fingerprint")
	if r.URL.Path == "/outcome" {
		step, err := callSQL(h.db, "onced_outcome($1, $2, $3)", operation, fence, fingerprint)
		if err != nil || !step.work {
			return step, err
		}
		if h.bug == "never finishes" {
			return sqlStep{status: http.StatusOK, headers: fmt.Sprintf(`{"Onced-Outcome": "pending", "Onced-Fence": %q}`, fence)}, nil
		}
		if _, err := h.finish(r, operation); err != nil {
			return step, err
		}
		return callSQL(h.db, "onced_outcome($1, $2, $3)", operation, fence, fingerprint)
	}
	input, _ := io.ReadAll(r.Body) // PostgreSQL refuses half of it
	repeatFor := sql.NullString{String: "23h", Valid: h.bug != "has no repeat_for"}
	step, err := callSQL(h.db, "onced_begin($1, $2, 'charge', $3, $4::text::interval, $5)", operation, fence, string(input), repeatFor, fingerprint)
	switch {
	case err != nil || !step.work:
		return step, err
	case step.input == `"fails"`:
		return step, errors.New("the provider's response is lost")
	}
	return h.finish(r, operation)
}

func (h handWritten) finish(r *http.Request, operation string) (sqlStep, error) {
	status, user := http.StatusCreated, "ann"
	if strings.HasPrefix(h.bug, "reads the session") {
		user = r.Header.Get("X-User")
	}
	switch {
	case user == "" && h.bug == "reads the session, and raises":
		return sqlStep{}, errors.New("there is no session")
	case user == "" && h.bug == "reads the session, and refuses":
		status = http.StatusNotFound
	}
	tx, err := h.db.Begin()
	if err != nil {
		return sqlStep{}, err
	}
	defer tx.Rollback()
	step, err := callSQL(tx, "onced_finish($1)", operation)
	if err == nil && step.work {
		step, err = callSQL(tx, "onced_answer($1, $2, '{}', $3)", operation, status, fmt.Appendf(nil, `{"user":%q}`, user))
	}
	return step, cmp.Or(err, tx.Commit())
}

func TestSettleCheckFindsTheBugsOfAHandWrittenLedger(t *testing.T) {
	t.Parallel()
	const unfinished = "has not finished a request that did its work and then failed (408)"
	for bug, want := range map[string]string{
		"none":                           "ok: for a request that did its work and then failed (408), the outcome check returns 201 with the body `{\"user\":\"ann\"}`",
		"never finishes":                 unfinished,
		"has no repeat_for":              unfinished,
		"reads the session, and raises":  unfinished,
		"reads the session, and refuses": "the outcome check returns 404",
		"reads the session":              "It has no value for user",
		"sends bytea as hex":             "PostgreSQL's hex form of bytea",
		"marks a 500":                    "the ledger must respond with 408",
	} {
		t.Run(bug, func(t *testing.T) {
			t.Parallel()
			shop := handWritten{newDatabase(t), bug}
			// One request at a time, as in a server with one worker. So only the request that fails is left to a check.
			turn := make(chan struct{}, 1)
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				turn <- struct{}{}
				defer func() { <-turn }()
				shop.ServeHTTP(w, r)
			}))
			defer server.Close()
			out, err := exec.Command(onced(t), "settle", "check", server.URL+"/outcome", "--path", "/charges", "--timeout", "60s", "--wait", "300ms",
				"--header", "X-User:ann", "--body", `"works"`, "--failing-body", `"fails"`).CombinedOutput()
			if passes := bug == "none" || bug == "reads the session"; passes != (err == nil) || !strings.Contains(string(out), want) {
				t.Errorf("got %v, want %q in\n%s", err, want, out)
			}
		})
	}
}
