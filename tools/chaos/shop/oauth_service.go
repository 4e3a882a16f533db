//go:build linux

package shop

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/rpc"
	"strconv"
	"strings"
	"time"
)

// This file has the service of the OAuth shop (oauth.go), and the access tokens that it checks.

// tokenSecret is shared by the service and the issuer of tokens, whose part the customers play.
const tokenSecret = "the secret of a shop that exists in tests"

type claims struct {
	Issuer  string `json:"iss"`
	Subject string `json:"sub"`
	Expires int64  `json:"exp"`
	ID      string `json:"jti"`
}

var base64URL = base64.RawURLEncoding

// issueToken returns a JWT.
func issueToken(subject string, expires time.Time, secret string) string {
	payload, _ := json.Marshal(claims{"shop", subject, expires.Unix(), rand.Text()}) // these values can always be encoded
	return sign(base64URL.EncodeToString([]byte(`{"alg":"HS256","typ":"JWT"}`))+"."+base64URL.EncodeToString(payload), secret)
}

func sign(text, secret string) string {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(text))
	return text + "." + base64URL.EncodeToString(mac.Sum(nil))
}

// authenticated calls next with the subject of a valid token. Without one it responds with 401.
func authenticated(next func(w http.ResponseWriter, r *http.Request, subject string)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var c claims
		token := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
		if parts := strings.Split(token, "."); len(parts) == 3 && sign(parts[0]+"."+parts[1], tokenSecret) == token {
			payload, _ := base64URL.DecodeString(parts[1]) // issueToken has signed it
			_ = json.Unmarshal(payload, &c)
		}
		if time.Now().Unix() >= c.Expires {
			w.Header().Set("WWW-Authenticate", `Bearer error="invalid_token"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		next(w, r, c.Subject)
	}
}

// oauthService charges cards. It keeps a row for each operation, as docs/gateway/ledger.md describes, so it
// can tell what became of a request. Its rows are in Books, which outlive it. settled says whether
// the gateways ask it that (outcome).
type oauthService struct {
	books   *rpc.Client
	settled bool
}

func newOAuthService(backend string, settled bool) (http.Handler, error) {
	books, err := rpc.DialHTTP("tcp", backend)
	if err != nil {
		return nil, fmt.Errorf("connect to the books: %w", err)
	}
	s, mux := &oauthService{books, settled}, http.NewServeMux()
	mux.Handle("GET /me", authenticated(func(w http.ResponseWriter, _ *http.Request, subject string) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"id":%q}`, subject)
	}))
	mux.Handle("POST /charges", authenticated(s.charge))
	mux.Handle("POST /retried", authenticated(s.charge))
	mux.HandleFunc("POST /charges/outcome", s.outcome)
	return mux, nil
}

// charge begins the work, charges the card and books the charge. At random it is busy, fails after
// the charge, or responds too late.
//
// Each step is a call of Books (oauth_books.go), and takes effect once for an operation, however often
// it is called. It returns the operation's row, whose Open says that the work has begun.
func (s *oauthService) charge(w http.ResponseWriter, r *http.Request, subject string) {
	attempt := attemptOf(r)
	if err := json.NewDecoder(r.Body).Decode(&attempt.Purchase); err != nil || attempt.Purchase.Customer != subject {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	// Without settle, /charges knows nothing of operations: it charges every request. /retried always
	// knows them, as the gateway may run a request there again (on-lapse: retry).
	if !s.settled && r.URL.Path == "/charges" {
		attempt.Operation = rand.Text()
	}
	time.Sleep(randomTime(0, 50*time.Millisecond))
	if withPercent(3) || !s.call("Begin", attempt).Open { // busy, or this attempt was refused
		w.Header().Set("Retry-After", "1")
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	time.Sleep(randomTime(0, 100*time.Millisecond))
	s.call("Charge", attempt)
	switch {
	case withPercent(10):
		w.WriteHeader(http.StatusInternalServerError)
		return
	case withPercent(5):
		time.Sleep(3 * time.Second)
	default:
		time.Sleep(randomTime(0, 100*time.Millisecond))
	}
	row := s.call("Finish", attempt)
	w.WriteHeader(row.Status)
	_, _ = io.WriteString(w, row.Receipt)
}

// outcome tells the gateway what became of an attempt whose response was lost (the setting settle).
// If the work has not begun, it makes sure that this attempt never does. Otherwise it finishes it.
func (s *oauthService) outcome(w http.ResponseWriter, r *http.Request) {
	attempt := attemptOf(r)
	w.Header().Set("Onced-Fence", r.Header.Get("Onced-Fence"))
	if !s.call("Refuse", attempt).Open { // it had not begun, and now it never will
		w.Header().Set("Onced-Outcome", "none")
		return
	}
	s.call("Charge", attempt)
	row := s.call("Finish", attempt)
	w.Header().Set("Onced-Outcome", strconv.Itoa(row.Status))
	_, _ = io.WriteString(w, row.Receipt)
}

func attemptOf(r *http.Request) Attempt {
	fence, _ := strconv.ParseUint(r.Header.Get("Onced-Fence"), 10, 64)
	return Attempt{Operation: r.Header.Get("Onced-Operation"), Fence: fence, Key: r.Header.Get("Idempotency-Key")}
}

// call calls a method of Books. If that fails, the request gets no response.
func (s *oauthService) call(method string, attempt Attempt) (row Row) {
	if err := s.books.Call("Books."+method, attempt, &row); err != nil {
		panic(err)
	}
	return row
}
