package gateway

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/onced/onced/internal/tests/virtual"
)

// webshop is a service with logins that charges cards, as lenient about paths as common frameworks
// together. /charges may keep a ledger, by the rules in docs/gateway/ledger.md. /payouts never does.
type webshop struct {
	shopKind
	t    testing.TB
	url  *url.URL
	stop func()

	mu           sync.Mutex
	rows         map[string]*row // by tenant and operation
	ended        map[string]bool // tokens
	login        strictLogin
	faults       map[string]fault
	providerDown bool // a begun row cannot be finished
	arrivals     []arrival
	checks       []http.Header // outcome checks and probes
	gate         chan struct{} // requests with the card "slow" wait for it, and are declined
	come         chan struct{} // gets a value for each of them
}

type shopKind struct {
	ledger          string // "", "unmarked" as in release 0.4.0, or "marked"
	tenants         bool   // X-Tenant selects the database
	loginRedirect   bool   // an ended login gets a 302, not a 401
	redirectsBuyers bool   // a handler without a ledger responds to a purchase with 303
	checksCart      bool   // the handler refuses a key that it has charged, before it calls the ledger
	oldMark         bool   // the mark is 1, which names no status, and so never counts
	ordersPerUser   bool   // two users may have an order of one name: it is known as ann/order1
}

// fault is what happens to the first request of an order.
type fault string

const (
	failsBefore   fault = "500 before the charge"
	diesBefore    fault = "no response before the charge"
	wantsTerms    fault = "303 to the terms before the charge"
	failsAfter    fault = "500 after the charge"
	diesAfter     fault = "no response after the charge"
	providerFails fault = "the provider's response is lost"
	// The code around the ledger changes its response. It keeps the mark, except in the last two.
	errorPage500 fault = "the ledger's 408 becomes 500"
	cutShort     fault = "the ledger's response is cut short"
	confirms     fault = "the ledger's 201 becomes 303"
	backToForm   fault = "the ledger's 402 becomes 303"
	rejectsAfter fault = "the ledger's 201 becomes 400"
	expiresAfter fault = "401 without the mark after the ledger"
	forbidsAfter fault = "403 without the mark after the ledger"
)

// arrival is a request that has reached the handler.
type arrival struct {
	order, key string
	header     http.Header
	charged    bool
	booked     int
}

// row has the columns of ledger.sql.
type row struct {
	refused       int // the highest refused fence
	arrival       int // index of the request that began it, plus 1
	status        int // 0 until it is done
	input         string
	fingerprints  []string // that of the request that began it, and the accepted ones
	otherFence    int      // of the last attempt that was another request
	refusedOthers int      // the highest fence that is refused for any other fingerprint
}

func startShop(t testing.TB, kind shopKind) *webshop {
	s := &webshop{shopKind: kind, t: t, rows: map[string]*row{}, ended: map[string]bool{}, faults: map[string]fault{}, gate: make(chan struct{}), come: make(chan struct{}, 8)}
	server := virtual.NewServer(t, s)
	s.url, _ = url.Parse(server.URL)
	s.stop = server.Close
	return s
}

// with runs f while no request is being served.
func (s *webshop) with(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// appToken is the token of an app, which all its users send. It names the user in X-User.
const appToken = "Bearer of-the-app"

// shopToken returns the header of a user's nth login.
func shopToken(kind, user string, n int) []string {
	jwt := func(field string) string {
		return "Bearer e30." + base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, `{%q:%q,"jti":%d}`, field, user, n)) + ".c2ln"
	}
	return map[string][]string{
		"JWT":             {"Authorization", jwt("sub")},
		"JWT without sub": {"Authorization", jwt("user_id")},
		"opaque":          {"Authorization", fmt.Sprintf("Bearer %s-%d", user, n)},
		"app":             {"Authorization", appToken, "X-User", user},
		"session":         {"Cookie", fmt.Sprintf("session=%s-%d", user, n)},
	}[kind]
}

func (s *webshop) userOf(r *http.Request) string {
	token := r.Header.Get("Authorization") + r.Header.Get("Cookie")
	switch {
	case token == appToken:
		return r.Header.Get("X-User")
	case strings.HasPrefix(token, strictCookie):
		return s.login.account
	}
	if parts := strings.Split(token, "."); len(parts) == 3 {
		payload, _ := base64.RawURLEncoding.DecodeString(parts[1])
		return strings.Split(string(payload), `"`)[3]
	}
	user, _, _ := strings.Cut(token[strings.IndexAny(token, " =")+1:], "-")
	return user
}

func (s *webshop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var order struct{ Order, Card string }
	_ = json.NewDecoder(r.Body).Decode(&order)
	if order.Card == "slow" {
		s.come <- struct{}{}
		holdUntil(s.t, s.gate)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	at, _, _ := strings.Cut(strings.ToLower(path.Clean(r.URL.Path)), ";")
	at = strings.TrimSuffix(at, ".json")
	token := r.Header.Get("Authorization") + r.Header.Get("Cookie")
	switch {
	case at == "/charges/outcome":
		s.checks = append(s.checks, r.Header.Clone())
		s.outcome(w, r)
	case strings.HasPrefix(token, strictCookie) && s.login.serve(w, r):
	case s.ended[token] && s.loginRedirect:
		http.Redirect(w, r, "/login?next="+at, http.StatusFound)
	case s.ended[token]:
		w.WriteHeader(http.StatusUnauthorized)
	case at == "/me":
		fmt.Fprintf(w, `{"id":%q,"sub":%[1]q,"user":%q}`, s.userOf(r), r.Header.Get("X-User"))
	default:
		if s.ordersPerUser {
			order.Order = s.userOf(r) + "/" + order.Order
		}
		s.pay(w, r, order.Order, order.Card, at == "/charges" && s.ledger != "")
	}
}

func (s *webshop) rowOf(r *http.Request) (_ *row, fence int) {
	name := r.Header.Get("Onced-Operation")
	if s.tenants {
		name += r.Header.Get("X-Tenant")
	}
	if s.rows[name] == nil {
		s.rows[name] = new(row)
	}
	fence, _ = strconv.Atoi(r.Header.Get("Onced-Fence"))
	return s.rows[name], fence
}

// fingerprint returns the fingerprint of a request or check, or "" if the ledger gets none.
func (s *webshop) fingerprint(r *http.Request) string {
	if s.ledger != "marked" {
		return ""
	}
	return r.Header.Get("Onced-Fingerprint")
}

func (s *webshop) mark(w http.ResponseWriter, r *http.Request, status int) {
	if s.oldMark {
		status = 1
	}
	if s.fingerprint(r) != "" {
		w.Header().Set("Onced-Ledger", strconv.Itoa(status))
	}
}

func (s *webshop) pay(w http.ResponseWriter, r *http.Request, order, card string, withLedger bool) {
	key := r.Header.Get("Idempotency-Key")
	paid := s.hasCharged(order, key)
	s.arrivals = append(s.arrivals, arrival{order: order, key: key, header: r.Header.Clone()})
	problem := s.faults[order]
	delete(s.faults, order)
	switch {
	case paid && s.checksCart:
		http.Error(w, "the cart is empty", http.StatusBadRequest)
		return
	case problem == failsBefore:
		http.Error(w, "out of memory", http.StatusInternalServerError)
		return
	case problem == diesBefore:
		raw(w, "")
		return
	case problem == wantsTerms:
		http.Redirect(w, r, "/terms", http.StatusSeeOther)
		return
	}

	own, fence := new(row), 1
	if withLedger {
		own, fence = s.rowOf(r)
	}
	status, body := s.begin(own, fence, s.fingerprint(r), order, card), ""
	switch {
	case problem == failsAfter:
		http.Error(w, "worker timeout", http.StatusInternalServerError)
		return
	case problem == diesAfter, problem == providerFails && !withLedger:
		raw(w, "")
		return
	case status == http.StatusServiceUnavailable:
		w.Header().Set("Retry-After", "1")
	case status != 0:
	case problem == providerFails, problem == errorPage500:
		status = http.StatusRequestTimeout
	default:
		status, body = s.finish(own), "order "+s.arrivals[own.arrival-1].order
	}
	if withLedger && problem != expiresAfter && problem != forbidsAfter {
		s.mark(w, r, status)
	}

	switch {
	case problem == errorPage500:
		status = http.StatusInternalServerError
	case problem == expiresAfter:
		status, body = http.StatusUnauthorized, ""
	case problem == forbidsAfter:
		status, body = http.StatusForbidden, ""
	case problem == cutShort:
		w.Header().Set("Content-Length", strconv.Itoa(len(body)+1))
	case problem == backToForm && status == http.StatusPaymentRequired:
		w.Header().Set("Location", "/checkout")
		status = http.StatusSeeOther
	case status != http.StatusCreated:
	case problem == rejectsAfter:
		status, body = http.StatusBadRequest, ""
	case problem == confirms, !withLedger && s.redirectsBuyers:
		w.Header().Set("Location", "/thanks")
		status = http.StatusSeeOther
	}
	w.WriteHeader(status)
	fmt.Fprint(w, body)
}

// begin is onced_begin, and the charge. It returns the status that refuses the request, or 0.
func (s *webshop) begin(own *row, fence int, fingerprint, order, card string) (refusal int) {
	known := fingerprint != "" && slices.Contains(own.fingerprints, fingerprint)
	switch {
	case own.arrival == 0 && fence > own.refused:
		own.arrival, own.input = len(s.arrivals), order+" "+card
		s.arrivals[own.arrival-1].charged = card == "visa"
	case own.arrival == 0, !known && fence <= own.refusedOthers:
		return http.StatusServiceUnavailable
	case !known && own.input != order+" "+card:
		own.otherFence = fence
		return http.StatusUnprocessableEntity
	}
	own.fingerprints = append(own.fingerprints, fingerprint)
	return 0
}

// finish books a begun row, and returns its status.
func (s *webshop) finish(own *row) int {
	if first := &s.arrivals[own.arrival-1]; own.status == 0 && first.charged {
		own.status = http.StatusCreated
		first.booked++
	} else if own.status == 0 {
		own.status = http.StatusPaymentRequired
	}
	return own.status
}

func (s *webshop) outcome(w http.ResponseWriter, r *http.Request) {
	if s.ledger == "" {
		http.NotFound(w, r)
		return
	}
	own, fence := s.rowOf(r)
	s.mark(w, r, http.StatusOK)
	w.Header().Set("Onced-Fence", strconv.Itoa(fence))
	switch {
	case own.arrival == 0:
		own.refused = max(own.refused, fence)
		w.Header().Set("Onced-Outcome", "none")
	case own.otherFence == fence:
		w.Header().Set("Onced-Outcome", "422")
	case s.fingerprint(r) != "none" && !slices.Contains(own.fingerprints, s.fingerprint(r)):
		own.refusedOthers = max(own.refusedOthers, fence)
		w.Header().Set("Onced-Outcome", "none")
	case own.status == 0 && s.providerDown:
		w.Header().Set("Onced-Outcome", "pending")
	default:
		w.Header().Set("Onced-Outcome", strconv.Itoa(s.finish(own)))
		fmt.Fprint(w, "order ", s.arrivals[own.arrival-1].order)
	}
}

// hasCharged reports whether a request with this key has charged the order. The caller holds s.mu.
func (s *webshop) hasCharged(order, key string) bool {
	return slices.ContainsFunc(s.arrivals, func(a arrival) bool { return a.charged && a.order == order && a.key == key })
}

// count returns how often an order was charged, and booked.
func (s *webshop) count(order string) (charges, bookings int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.arrivals {
		if a.order == order && a.charged {
			charges, bookings = charges+1, bookings+a.booked
		}
	}
	return charges, bookings
}
