package main

import (
	"context"
	"database/sql"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/virtual"
)

// rig is the service and a provider, with a proxy between them.
type rig struct {
	t        *testing.T
	service  *service
	server   *httptest.Server
	provider *httptest.Server
	// way handles every request to the provider. It may lose them.
	way func(w http.ResponseWriter, r *http.Request, provider http.Handler)
	// fingerprint is sent as Onced-Fingerprint, unless it is empty.
	fingerprint string
}

func newRig(t *testing.T) *rig {
	t.Helper()
	g := &rig{t: t, way: arrives}
	database := func(schema string, columns ...string) *sql.DB {
		db, err := open(filepath.Join(t.TempDir(), "db"), schema, columns...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { db.Close() })
		return db
	}
	routes := (&provider{database(providerSchema)}).routes()
	g.provider = virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { g.way(w, r, routes) }))
	at, err := url.Parse(g.provider.URL)
	if err != nil {
		t.Fatal(err)
	}
	g.service = &service{database(serviceSchema, addedColumns...), at}
	g.server = virtual.NewServer(t, g.service.routes())
	return g
}

func arrives(w http.ResponseWriter, r *http.Request, provider http.Handler) {
	provider.ServeHTTP(w, r)
}

func isLost(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) }

func responseIsLost(_ http.ResponseWriter, r *http.Request, provider http.Handler) {
	provider.ServeHTTP(httptest.NewRecorder(), r)
	panic(http.ErrAbortHandler)
}

// reply is a response and its request.
type reply struct {
	t       *testing.T
	request string
	status  int
	header  http.Header
	body    string
}

func (g *rig) send(method, path, operation, fence, body string) *reply {
	g.t.Helper()
	r, err := http.NewRequestWithContext(g.t.Context(), method, g.server.URL+path, strings.NewReader(body))
	if err != nil {
		g.t.Fatal(err)
	}
	if operation != "" {
		r.Header.Set("Onced-Operation", operation)
		r.Header.Set("Onced-Fence", fence)
	}
	if g.fingerprint != "" {
		r.Header.Set("Onced-Fingerprint", g.fingerprint)
	}
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		g.t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		g.t.Fatal(err)
	}
	return &reply{g.t, method + " " + path + " " + operation + " " + fence + " " + body, res.StatusCode, res.Header, string(b)}
}

const visa = `{"amount":4200,"card":"tok_visa"}`

// attempt sends a request as a gateway does under a claim, and asks sends its outcome check about one.
func (g *rig) attempt(fence string) *reply { return g.send("POST", "/charges", "op", fence, visa) }
func (g *rig) asks(fence string) *reply    { return g.send("POST", "/charges/outcome", "op", fence, "") }

func (r *reply) wants(status int, body string) *reply {
	r.t.Helper()
	if r.status != status || !strings.Contains(r.body, body) {
		r.t.Errorf("%s: %d %s; want %d with %s", r.request, r.status, r.body, status, body)
	}
	return r
}

// wantsOutcome checks the response to an outcome check, which must repeat the fence.
func (r *reply) wantsOutcome(outcome, fence, body string) {
	r.t.Helper()
	r.wants(http.StatusOK, body)
	if r.header.Get("Onced-Outcome") != outcome || r.header.Get("Onced-Fence") != fence {
		r.t.Errorf("%s: %v; want the outcome %s of fence %s", r.request, r.header, outcome, fence)
	}
}

// wantsNotKnown checks that the response to an attempt makes onced ask for the outcome.
func (r *reply) wantsNotKnown() {
	r.t.Helper()
	r.wants(http.StatusRequestTimeout, "may have been charged")
}

func (r *reply) wantsTooLate() {
	r.t.Helper()
	if r.wants(http.StatusServiceUnavailable, "too late"); r.header.Get("Retry-After") == "" {
		r.t.Errorf("%s: there is no Retry-After, so onced would record the response", r.request)
	}
}

// begins commits the row of an attempt whose service then dies. Like a row of 0.3.0, it has no order.
func (g *rig) begins(fence int64, when time.Time) {
	g.t.Helper()
	if _, err := g.service.write(g.t.Context(), begin, "op", fence, when.Unix(), 4200, "tok_visa", nil, ""); err != nil {
		g.t.Fatal(err)
	}
}

const (
	charged = `{"id":"ch_1","amount":4200,"card":"tok_visa"}`
	once    = `{"charges":[` + charged + `]}`
	never   = `{"charges":[]}`
)

// wantsCharges checks the provider's charges, and that the service has booked each once.
func (g *rig) wantsCharges(list string) {
	g.t.Helper()
	g.send("GET", "/charges", "", "", "").wants(http.StatusOK, list)
	booked := map[string]string{once: `[{"operation":"op","charge":"ch_1","amount":4200}]`, never: `[]`}[list]
	g.send("GET", "/bookings", "", "", "").wants(http.StatusOK, `{"bookings":`+booked+`}`)
}

func TestWithoutOncedARetryChargesTwice(t *testing.T) {
	g := newRig(t)
	g.send("POST", "/charges", "", "", visa).wants(201, charged)
	g.send("POST", "/charges", "", "", visa).wants(201, `{"id":"ch_2","amount":4200,"card":"tok_visa"}`)
}

func TestEveryAttemptAndOutcomeCheckGetsTheOneResponse(t *testing.T) {
	g := newRig(t)
	g.attempt("5").wants(201, charged)
	g.asks("5").wantsOutcome("201", "5", charged)
	g.attempt("5").wants(201, charged)
	g.attempt("9").wants(201, charged)
	g.asks("9").wantsOutcome("201", "9", charged)
	g.wantsCharges(once)
}

func TestAnAttemptThatComesAfterItsOutcomeCheckIsRefused(t *testing.T) {
	g := newRig(t)
	g.asks("5").wantsOutcome("none", "5", "")
	g.attempt("5").wantsTooLate()
	g.attempt("4").wantsTooLate()
	g.asks("4").wantsOutcome("none", "4", "")
	g.attempt("5").wantsTooLate()
	g.asks("7").wantsOutcome("none", "7", "")
	g.attempt("6").wantsTooLate()
	g.wantsCharges(never)
	g.attempt("8").wants(201, charged)
	g.asks("5").wantsOutcome("201", "5", charged) // a late outcome check about an earlier attempt
	g.wantsCharges(once)
}

func TestWhatHasBegunIsFinishedByTheNextWhoAsks(t *testing.T) {
	for name, died := range map[string]func(g *rig){
		"before it called the processor": func(*rig) {},
		"while the call was under way":   func(g *rig) { g.way = isLost; g.attempt("5").wantsNotKnown() },
		"before the response had come":   func(g *rig) { g.way = responseIsLost; g.attempt("5").wantsNotKnown() },
	} {
		t.Run(name, func(t *testing.T) {
			for name, next := range map[string]func(g *rig){
				"an outcome check": func(g *rig) { g.asks("5").wantsOutcome("201", "5", charged) },
				"an attempt":       func(g *rig) { g.attempt("6").wants(201, charged) },
			} {
				t.Run(name, func(t *testing.T) {
					g := newRig(t)
					g.begins(5, time.Now())
					died(g)
					g.way = isLost
					g.asks("5").wantsOutcome("pending", "5", "")
					g.way = arrives
					next(g)
					g.wantsCharges(once)
				})
			}
		})
	}
}

// The provider gets the first request only after it has responded to the second.
func TestARequestThatIsStillOnItsWayToTheProviderChargesNothingMore(t *testing.T) {
	g := newRig(t)
	underWay, responded, arrived := make(chan struct{}), make(chan struct{}), make(chan struct{})
	var second atomic.Bool
	g.way = func(w http.ResponseWriter, r *http.Request, provider http.Handler) {
		if !second.Swap(true) {
			defer close(arrived)
			body, _ := io.ReadAll(r.Body)
			r = r.Clone(context.WithoutCancel(r.Context()))
			r.Body = io.NopCloser(strings.NewReader(string(body)))
			close(underWay)
			<-responded
		}
		provider.ServeHTTP(w, r)
	}
	late := make(chan *reply)
	go func() { late <- g.attempt("5") }()
	<-underWay
	g.asks("5").wantsOutcome("201", "5", charged)
	close(responded)
	<-arrived
	(<-late).wants(201, charged)
	g.wantsCharges(once)
}

func TestAttemptsAndOutcomeChecksAtOnce(t *testing.T) {
	g := newRig(t)
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			if r := g.attempt("5"); r.status != http.StatusServiceUnavailable {
				r.wants(201, charged)
			}
		})
		all.Go(func() {
			if r := g.asks("5"); r.header.Get("Onced-Outcome") != "none" {
				r.wantsOutcome("201", "5", charged)
			}
		})
	}
	all.Wait()
	// The first one has decided for all.
	if g.attempt("5").status == http.StatusServiceUnavailable {
		g.wantsCharges(never)
	} else {
		g.wantsCharges(once)
	}
}

func TestADeclinedCardIsAResponse(t *testing.T) {
	g := newRig(t)
	g.send("POST", "/charges", "op", "5", `{"amount":1,"card":"tok_declined"}`).wants(402, "declined")
	g.asks("5").wantsOutcome("402", "5", "declined")
	g.wantsCharges(never)
}

func TestAnUnknownCardIsAResult(t *testing.T) {
	g := newRig(t)
	g.send("POST", "/charges", "op", "5", `{"amount":1,"card":"tok_unknown"}`).wants(400, "no such card")
	g.asks("5").wantsOutcome("400", "5", "no such card")
	g.wantsCharges(never)
}

func TestTheProviderRepeatsItsFirstResponseAndRefusesOtherParameters(t *testing.T) {
	g := newRig(t)
	charge := func(key, body string) *reply {
		r, w := httptest.NewRequest("POST", "/charges", strings.NewReader(body)), httptest.NewRecorder()
		r.Header.Set("Idempotency-Key", key)
		g.provider.Config.Handler.ServeHTTP(w, r)
		return &reply{t, key + " " + body, w.Code, w.Header(), w.Body.String()}
	}
	for card, status := range map[string]int{"tok_visa": 201, "tok_500": 500, "tok_declined": 402, "tok_unknown": 400} {
		body := `{"amount":1,"card":"` + card + `"}`
		first := charge(card, body).wants(status, "")
		charge(card, visa).wants(400, idempotencyError)
		charge(card, body).wants(status, first.body)
	}
	if list := g.send("GET", "/charges", "", "", "").body; strings.Count(list, "ch_") != 2 || !strings.Contains(list, "tok_500") {
		t.Errorf("the charges are %s", list)
	}

	// Neither a 500 nor that refusal says whether the card was charged.
	g.send("POST", "/charges", "op", "5", `{"amount":1,"card":"tok_500"}`).wantsNotKnown()
	g.asks("5").wantsOutcome("pending", "5", "")
	g.send("POST", "/charges", "tok_visa", "6", visa).wantsNotKnown()
}

func TestACardThatIsChargedAndThenFailsIsBookedByTheOutcomeCheck(t *testing.T) {
	g := newRig(t)
	g.send("POST", "/charges", "op", "5", `{"amount":1,"card":"tok_fails"}`).wantsNotKnown()
	g.send("GET", "/charges", "", "", "").wants(200, `[{"id":"ch_1","amount":1,"card":"tok_fails"}]`)
	g.asks("5").wantsOutcome("201", "5", "ch_1")
	g.send("GET", "/bookings", "", "", "").wants(200, `[{"operation":"op","charge":"ch_1","amount":1}]`)
}

func TestAKeyOfAnotherChargeIsRefused(t *testing.T) {
	g := newRig(t)
	g.attempt("5").wants(201, charged)
	g.send("POST", "/charges", "op", "6", `{"amount":1,"card":"tok_visa"}`).wants(422, "another charge")
	g.send("POST", "/charges", "op", "7", `{"order":"8","amount":4200,"card":"tok_visa"}`).wants(422, "another charge")
	g.asks("7").wantsOutcome("422", "7", "another charge") // that 422 was lost
	g.asks("5").wantsOutcome("201", "5", charged)
	g.wantsCharges(once)

	g = newRig(t)
	g.begins(5, time.Now())
	g.send("POST", "/charges", "op", "6", `{"order":"8","amount":4200,"card":"tok_visa"}`).wants(201, charged)
	g.wantsCharges(once)
}

func TestTheServiceMarksAndComparesFingerprints(t *testing.T) {
	g := newRig(t)
	marked := func(r *reply, want string) *reply {
		t.Helper()
		if got := r.header.Get("Onced-Ledger"); got != want {
			t.Errorf("%s: Onced-Ledger is %q, want %q", r.request, got, want)
		}
		return r
	}
	const dearer = `{"amount":4500,"card":"tok_visa"}`
	g.fingerprint = "aa"
	marked(g.send("POST", "/charges", "op", "4", "{}"), "").wants(400, "amount")
	marked(g.attempt("5"), "201").wants(201, charged)
	g.send("POST", "/charges", "op", "6", dearer).wants(201, charged)
	g.fingerprint = "bb"
	marked(g.asks("7"), "200").wantsOutcome("none", "7", "")
	g.attempt("7").wants(503, "too late")
	g.asks("7").wantsOutcome("none", "7", "")
	g.attempt("8").wants(201, charged)
	g.asks("8").wantsOutcome("201", "8", charged)
	g.asks("9").wantsOutcome("201", "9", charged)
	g.send("POST", "/charges", "op", "10", dearer).wants(201, charged)
	g.fingerprint = "cc"
	g.send("POST", "/charges", "op", "11", dearer).wants(422, "another charge")
	g.asks("11").wantsOutcome("422", "11", "another charge")
	g.fingerprint = "none"
	marked(g.asks("12"), "200").wantsOutcome("201", "12", charged)
	g.fingerprint = ""
	marked(g.attempt("13"), "").wants(201, charged)
	g.fingerprint = "dd"
	g.asks("13").wantsOutcome("201", "13", charged)
	g.wantsCharges(once)
}

func TestA400AtARepeatIsNoRefusal(t *testing.T) {
	g := newRig(t)
	g.begins(5, time.Now())
	if _, err := g.service.db.Exec("UPDATE charges SET amount = 0"); err != nil { // the provider rejects this before it looks at the key
		t.Fatal(err)
	}
	g.asks("5").wantsOutcome("pending", "5", "")
}

func TestAProviderThatMayHaveForgottenTheKeyIsNotAsked(t *testing.T) {
	g := newRig(t)
	g.begins(5, time.Now().Add(-providerKeyLifetime-time.Minute))
	g.asks("5").wantsOutcome("pending", "5", "")
	g.attempt("6").wantsNotKnown()
	g.wantsCharges(never)
}

func TestWhatIsNoChargeIsRefusedAndChargesNothing(t *testing.T) {
	g := newRig(t)
	for name, tc := range map[string]struct{ body, want string }{
		"no body":        {"", "EOF"},
		"no JSON":        {"amount=4200", "invalid character"},
		"no amount":      {`{"card":"tok_visa"}`, "amount is 0"},
		"an amount owed": {`{"amount":-1,"card":"tok_visa"}`, "amount is -1"},
		"no card":        {`{"amount":1}`, "card is missing"},
		"both missing":   {`{}`, `amount is 0: give a positive number of cents\ncard is missing`},
		"an id":          {`{"id":"ch_1","amount":1,"card":"tok_visa"}`, "id is given by this service"},
		"a typing error": {`{"amuont":1,"card":"tok_visa"}`, "amuont"},
		"too much":       {`{"card":"` + strings.Repeat("x", maxBody) + `"}`, "too large"},
	} {
		t.Run(name, func(t *testing.T) {
			(&rig{t: t, server: g.server}).send("POST", "/charges", "op", "5", tc.body).wants(400, tc.want)
			(&rig{t: t, server: g.provider}).send("POST", "/charges", "", "", tc.body).wants(400, tc.want)
		})
	}
	g.send("POST", "/charges/outcome", "", "", "").wants(400, "Onced-Operation is missing")
	(&rig{t: t, server: g.provider}).send("POST", "/charges", "", "", visa).wants(400, "Idempotency-Key is missing")
	g.send("DELETE", "/charges", "", "", "").wants(405, "")
	g.wantsCharges(never)
}

func TestHowItStartsAndStops(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PAYMENTS_DB", filepath.Join(dir, "payments.db"))
	t.Setenv("PROCESSOR_DB", filepath.Join(dir, "processor.db"))
	t.Setenv("PAYMENTS_ADDR", "127.0.0.1:0")
	t.Setenv("PROCESSOR_ADDR", "127.0.0.1:0")
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	for _, args := range [][]string{nil, {"processor"}} {
		if err := run(stopped, args); err != nil {
			t.Errorf("%q: a stop is no error, but %v", args, err)
		}
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	t.Setenv("PAYMENTS_ADDR", l.Addr().String())
	if err := run(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "address already in use") {
		t.Errorf("error %v; want one of a taken port", err)
	}
	if err := run(t.Context(), []string{"procesor"}); err == nil || !strings.Contains(err.Error(), `"procesor"`) {
		t.Errorf("error %v; want one that names the command", err)
	}
}
