package main

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/proof"
)

// All helpers must pass the same cases. For that, each language has a small service: Go's is in
// go_test.go, and the others in testdata. It has a pool of one connection, and serves POST /outcome and a path
// for each kind of work:
//
//	/default, /refund   charge and book. The charge may be repeated
//	/unrepeated         the same, without repeat_for
//	/transfer           book alone
//
// charge sends the input to the test, whose response is a plan. book inserts the kind into the table
// booked, and then follows that plan, or the input if there was no charge.
type plan struct {
	SQL     string            `json:"sql,omitempty"`   // to run
	Throw   string            `json:"throw,omitempty"` // "error", "other" for the language's unusual way, or "charge": that returns an error
	Status  int               `json:"status"`
	Body    any               `json:"body,omitempty"`
	Hex     string            `json:"hex,omitempty"` // a body of bytes
	Headers map[string]string `json:"headers,omitempty"`
}

// service is the service of one helper.
type service struct {
	t         *testing.T
	db        *database
	url       string
	operation string
	token     string
	charges   atomic.Int64
	provider  atomic.Pointer[func(operation, input string) *plan] // nil from it is an error

	fingerprint string  // for Onced-Fingerprint, unless it is empty
	goLog       *logged // nil for other languages
}

func TestTheHelpersFollowTheSameRules(t *testing.T) {
	t.Parallel()
	for _, name := range slices.Concat([]string{"go"}, nodeStacks, pythonStacks) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			startService(t, name).try(t, helperCases)
		})
	}
}

// try runs each case with empty tables.
func (s *service) try(t *testing.T, cases map[string]func(*service)) {
	for name, try := range cases {
		t.Run(name, func(t *testing.T) {
			s.t, s.db.t, s.operation, s.fingerprint = t, t, rand.Text(), ""
			s.db.exec("DELETE FROM booked; DELETE FROM onced_ledger")
			s.charges.Store(0)
			s.providerResponds(&created)
			try(s)
		})
	}
}

var created = plan{Status: 201, Body: []any{"é", 1}}

const (
	input       = `{"status":1,"body":"é"}`
	createdBody = `["é",1]`
)

var helperCases = map[string]func(*service){
	"every attempt and outcome check gets the one response": func(s *service) {
		s.send("/default", 5, input).wants(201, createdBody, "Content-Type: application/json")
		s.send("/default", 6, `{"body":"é","status":1}`).wants(201, createdBody)
		s.ask(6).wants(200, createdBody, "Onced-Outcome: 201", "Onced-Fence: 6", "Content-Type: application/json")
		s.send("/default", 7, `{"status":2}`).wants(422, "another request")
		s.send("/refund", 8, input).wants(422, "another request")
		s.wantsDone(1, "default")
	},
	"a late attempt is refused": func(s *service) {
		s.ask(5).wants(200, "", "Onced-Outcome: none", "Onced-Fence: 5")
		s.send("/default", 5, input).wants(503, "too late", "Retry-After: 1")
		s.send("/transfer", 5, input).wants(503, "too late", "Retry-After: 1")
		s.wantsDone(0, "")
		s.send("/default", 6, input).wants(201, createdBody)
	},
	"begun is committed, and no connection is held during the charge": func(s *service) {
		s.onCharge(func(operation, _ string) *plan {
			s.db.wants("begun", "SELECT state FROM onced_ledger WHERE operation = $1", operation)
			s.providerResponds(&created)
			s.ask(5).wants(200, createdBody, "Onced-Outcome: 201") // this needs the pool's only connection
			return &plan{Status: 202}
		})
		s.send("/default", 5, input).wants(201, createdBody)
		s.wantsDone(2, "default")
	},
	"the outcome check finishes the right kind, with the stored input": func(s *service) {
		s.providerResponds(nil)
		s.send("/refund", 5, input).wants(408, "unknown")
		s.providerResponds(&plan{Status: 201, Throw: "charge"})
		s.ask(5).wants(200, "", "Onced-Outcome: pending", "Onced-Fence: 5")
		s.onCharge(func(operation, sent string) *plan {
			var got plan
			if err := json.Unmarshal([]byte(sent), &got); err != nil || operation != s.operation || got.Body != "é" {
				s.t.Errorf("the charge has the key %s and the input %s", operation, sent)
			}
			return &created
		})
		s.ask(5).wants(200, createdBody, "Onced-Outcome: 201")
		s.wantsDone(3, "refund")
	},
	"an error of book leaves the row begun": func(s *service) {
		for _, p := range s.failingPlans() {
			s.providerResponds(&p)
			s.send("/default", 5, input).wants(408, "unknown")
			s.ask(5).wants(200, "", "Onced-Outcome: pending")
			s.db.wants("begun 0", "SELECT state || ' ' || (SELECT count(*) FROM booked) FROM onced_ledger")
		}
		s.providerResponds(&created)
		s.ask(5).wants(200, createdBody, "Onced-Outcome: 201")
		s.wantsDone(2*len(s.failingPlans())+1, "default")
	},
	"a booking that meets a conflict is tried again, and the charge is not": func(s *service) {
		s.db.exec("CREATE SEQUENCE tries MAXVALUE 3 CYCLE")
		third := created
		third.SQL = "DO $$ BEGIN CASE nextval('tries') WHEN 1 THEN RAISE serialization_failure; WHEN 2 THEN RAISE deadlock_detected; ELSE END CASE; END $$"
		s.providerResponds(&third)
		s.send("/unrepeated", 5, input).wants(201, createdBody)
		s.wantsDone(1, "unrepeated")
		s.operation = rand.Text()
		s.db.exec("DELETE FROM booked")
		s.send("/transfer", 5, encode(third)).wants(201, createdBody)
		s.wantsDone(1, "transfer")
	},
	"without repeat_for a charge is not repeated": func(s *service) {
		s.providerResponds(nil)
		s.send("/unrepeated", 5, input).wants(408, "unknown")
		s.providerResponds(&created)
		s.ask(5).wants(200, "", "Onced-Outcome: pending")
		s.send("/unrepeated", 6, input).wants(408, "unknown")
		s.wantsDone(1, "")
	},
	"repeat_for is stored with the row": func(s *service) {
		s.send("/default", 5, input)
		s.db.wants("23", "SELECT round(extract(epoch FROM repeat_until - now()) / 3600) FROM onced_ledger")
	},
	"work in the database is one transaction": func(s *service) {
		for _, p := range s.failingPlans() {
			s.send("/transfer", 5, encode(p)).wants(408, "unknown")
			s.db.wants("0", "SELECT count(*) FROM onced_ledger")
		}
		s.send("/transfer", 5, encode(created)).wants(201, createdBody)
		s.send("/transfer", 6, encode(created)).wants(201, createdBody)
		s.ask(6).wants(200, createdBody, "Onced-Outcome: 201")
		s.wantsDone(0, "transfer")
	},
	"a request without an operation is one of its own": func(s *service) {
		s.operation = ""
		s.send("/default", 0, input).wants(201, createdBody)
		s.send("/default", 0, input).wants(201, createdBody)
		s.ask(0).wants(400, "only a gateway asks")
		s.wantsDone(2, "default default")
	},
	"bytes and headers are kept": func(s *service) {
		s.providerResponds(&plan{Status: 402, Hex: "00ff5c0a", Headers: map[string]string{"content-type": "image/x", "Location": "/7"}})
		s.send("/default", 5, input).wants(402, "\x00\xff\\\n", "Content-Type: image/x", "Location: /7")
		s.ask(5).wants(200, "\x00\xff\\\n", "Onced-Outcome: 402", "Content-Type: image/x", "Location: /7")
	},
	"a response may have no body": func(s *service) {
		s.providerResponds(&plan{Status: 204})
		s.send("/default", 5, input).wants(204, "")
		s.ask(5).wants(200, "", "Onced-Outcome: 204")
	},
	"a kind that this instance does not know stays pending": func(s *service) {
		step(s.db, begin(s.operation, 5))
		s.ask(5).wants(200, "", "Onced-Outcome: pending")
		s.wantsDone(0, "")
	},
}

var failingPlans = []plan{
	{Status: 201, Throw: "error"}, {Status: 201, Throw: "other"}, {Status: 429}, {Status: 500},
	{Status: 201, SQL: "COMMIT"}, {Status: 201, SQL: "ROLLBACK"}, {Status: 201, SQL: "SELECT pg_terminate_backend(pg_backend_pid())"},
	{Status: 201, SQL: "DO $$ BEGIN RAISE serialization_failure; END $$"},
}

// failingPlans leaves out those after which Go's ledger ends the repeats: goCases has them.
func (s *service) failingPlans() []plan {
	return slices.DeleteFunc(slices.Clone(failingPlans), func(p plan) bool { return s.goLog != nil && (p.SQL == "COMMIT" || p.SQL == "ROLLBACK") })
}

func encode(v any) string {
	text, _ := json.Marshal(v)
	return string(text)
}

func startService(t *testing.T, name string) *service {
	s := &service{db: newDatabase(t, "CREATE TABLE booked (kind text)")}
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.charges.Add(1)
		sent, _ := io.ReadAll(r.Body)
		if p := (*s.provider.Load())(r.Header.Get("Idempotency-Key"), string(sent)); p != nil {
			fmt.Fprint(w, encode(p))
		} else {
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	t.Cleanup(provider.Close)
	if goLibraries[name] != nil {
		s.startGo(t, name, provider.URL)
		return s
	}
	addr := loopback.FreeFor(t, 1)[0]
	_, port, _ := net.SplitHostPort(addr)
	var command []string
	if slices.Contains(nodeStacks, name) {
		command = append(node(t, "testdata/service.mjs"), name)
	} else {
		command = uvicorn(t, "testdata", "service:"+name, port)
	}
	program := proof.NewProgram(t, name, addr, command...)
	program.Env = []string{"DATABASE_URL=" + s.db.url(postgres.addr), "PROCESSOR_URL=" + provider.URL, "PORT=" + port}
	if err := program.Start(); err != nil {
		t.Fatal(err)
	}
	s.url = "http://" + addr
	return s
}

func (s *service) onCharge(charge func(operation, input string) *plan) { s.provider.Store(&charge) }

func (s *service) providerResponds(p *plan) { s.onCharge(func(string, string) *plan { return p }) }

// wantsDone checks how often the provider was called, and what is booked.
func (s *service) wantsDone(charges int, booked string) {
	s.t.Helper()
	if got := s.charges.Load(); got != int64(charges) {
		s.t.Errorf("the processor was called %d times, want %d", got, charges)
	}
	s.db.wants(booked, "SELECT string_agg(kind, ' ') FROM booked")
}

// reply is a response of the service.
type reply struct {
	t      *testing.T
	status int
	header http.Header
	body   string
}

func (s *service) ask(fence int) reply { return s.send("/outcome", fence, "") }

func (s *service) send(path string, fence int, body string) reply {
	r, _ := http.NewRequest(http.MethodPost, s.url+path, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer "+s.token)
	if s.operation != "" {
		r.Header.Set("Onced-Operation", s.operation)
		r.Header.Set("Onced-Fence", fmt.Sprint(fence))
	}
	if s.fingerprint != "" {
		r.Header.Set("Onced-Fingerprint", s.fingerprint)
	}
	res, err := (&http.Client{Timeout: time.Minute}).Do(r)
	if err != nil {
		return reply{t: s.t, body: err.Error()}
	}
	defer res.Body.Close()
	response, _ := io.ReadAll(res.Body) // a part of it is not what the case wants
	return reply{s.t, res.StatusCode, res.Header, string(response)}
}

// wants checks the status, a part of the body, and headers such as "Retry-After: 1".
func (r reply) wants(status int, body string, headers ...string) {
	r.t.Helper()
	ok := r.status == status && strings.Contains(r.body, body) && (body != "" || r.body == "")
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		ok = ok && strings.Join(r.header.Values(name), ", ") == value
	}
	if !ok {
		r.t.Errorf("got %d %v %q, want %d %v %q", r.status, r.header, r.body, status, headers, body)
	}
}

func TestAddWorkRefusesMisuse(t *testing.T) {
	ledger := new(client.Ledger)
	valid := client.Work[order, string]{Charge: charge, Book: book}
	client.AddWork(ledger, "taken", valid)
	for name, work := range map[string]client.Work[order, string]{
		"taken": valid, "no book": {Charge: charge}, "nothing to repeat": {Book: book, RepeatFor: time.Hour},
	} {
		func() {
			defer func() {
				if got := fmt.Sprint(recover()); !strings.Contains(got, name) {
					t.Errorf("%s: the panic is %s", name, got)
				}
			}()
			client.AddWork(ledger, name, work)
		}()
	}
}
