package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// The service charges cards through a payment provider. Requests come through onced, which
// forwards a customer's request and its retries with the same Onced-Operation. If a response is
// lost, onced asks POST /charges/outcome what became of the charge: an outcome check.
//
// Each operation has one row. The row is committed before the card is charged, and updated with the
// response afterwards. So after any crash, its state says what became of the charge. A row starts as
// begun, or as refused if onced asks before the request arrives. It only moves from refused to begun
// to done.
//
// An outcome check and an attempt that is still alive may both finish a charge. Only one of them moves the
// row to done, and only that one books the charge, in the same transaction.
//
// On PostgreSQL, use the ledger instead of copying this file. docs/gateway/ledger.md has the rules.
const serviceSchema = `
	CREATE TABLE IF NOT EXISTS charges (
		id        INTEGER PRIMARY KEY,
		operation TEXT    NOT NULL UNIQUE,     -- Onced-Operation: the same for a request and all its retries
		fence     INTEGER NOT NULL,            -- Onced-Fence: of the attempt that began, or the highest that is refused
		state     TEXT    NOT NULL,
		begun     INTEGER NOT NULL DEFAULT 0,  -- Unix time
		amount    INTEGER NOT NULL DEFAULT 0,
		card      TEXT    NOT NULL DEFAULT '',
		status    INTEGER NOT NULL DEFAULT 0,  -- with the next column, the response that the client gets
		answer    BLOB    NOT NULL DEFAULT x''
	);
	CREATE TABLE IF NOT EXISTS bookings (      -- stands for the shop's own tables
		id        INTEGER PRIMARY KEY,
		operation TEXT    NOT NULL,
		charge    TEXT    NOT NULL,
		amount    INTEGER NOT NULL
	)`

// addedColumns are missing in the files of earlier versions.
var addedColumns = []string{
	`ALTER TABLE charges ADD COLUMN order_id TEXT`,                        // NULL in their rows, which match any order
	`ALTER TABLE charges ADD COLUMN other_fence INTEGER`,                  // fence of the last attempt that got errOtherCharge
	`ALTER TABLE charges ADD COLUMN fingerprint TEXT NOT NULL DEFAULT ''`, // Onced-Fingerprint of the attempt that began
	`ALTER TABLE charges ADD COLUMN accepted TEXT NOT NULL DEFAULT ' '`,   // fingerprints that matched by their charge alone, such as " bb none "
	`ALTER TABLE charges ADD COLUMN refused_fence INTEGER`,                // highest fence that is refused for any other fingerprint
}

const (
	refused = "refused" // nothing was charged, and no attempt up to this fence may begin
	begun   = "begun"   // perhaps charged: only the provider knows
	done    = "done"    // charged or declined: the response is stored
)

// Statements for service.write. Each changes the row only if its state allows that.
const (
	begin = `
		INSERT INTO charges (operation, fence, state, begun, amount, card, order_id, fingerprint) VALUES (?, ?, 'begun', ?, ?, ?, ?, ?)
		ON CONFLICT (operation) DO UPDATE
		SET fence = excluded.fence, state = excluded.state, begun = excluded.begun,
			amount = excluded.amount, card = excluded.card, order_id = excluded.order_id, fingerprint = excluded.fingerprint
		WHERE charges.state = 'refused' AND charges.fence < excluded.fence`
	refuseUpTo = `
		INSERT INTO charges (operation, fence, state) VALUES (?, ?, 'refused')
		ON CONFLICT (operation) DO UPDATE SET fence = excluded.fence
		WHERE charges.state = 'refused' AND charges.fence < excluded.fence`
	// accept and refuseOther take a fence and a fingerprint. Of an attempt and its outcome check, the first wins.
	accept = `
		UPDATE charges SET accepted = accepted || ?3 || ' '
		WHERE operation = ?1 AND coalesce(refused_fence < ?2, true) AND NOT instr(accepted, ' ' || ?3 || ' ')`
	refuseOther = `
		UPDATE charges SET refused_fence = max(coalesce(refused_fence, ?2), ?2)
		WHERE operation = ?1 AND NOT instr(accepted, ' ' || ?3 || ' ')`
	complete = `UPDATE charges SET state = 'done', status = ?2, answer = ?3 WHERE operation = ?1 AND state = 'begun'`
)

const (
	// providerTimeout is less than the time that onced gives the service (--timeout).
	providerTimeout = 30 * time.Second
	// providerKeyLifetime is how long the provider is certain to remember an Idempotency-Key. Most remember
	// it for 24 hours.
	providerKeyLifetime = 23 * time.Hour
)

var (
	errLate        = errors.New("this attempt came too late: send the request again")
	errOtherCharge = errors.New("the key belongs to another charge")
)

type service struct {
	db       *sql.DB
	provider *url.URL
}

func (s *service) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /charges", s.charge)
	mux.HandleFunc("POST /charges/outcome", s.outcome)
	mux.Handle("GET /charges", httputil.NewSingleHostReverseProxy(s.provider))
	mux.HandleFunc("GET /bookings", s.bookings)
	// Names the caller for the gateway. This shop has no login, so every token is its one customer's.
	mux.HandleFunc("GET /me", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"sub":"customer"}`) })
	return mux
}

// operation is a row of the table.
type operation struct {
	name         string
	state        string
	first        bool // this request has begun the row, so no call has reached the provider yet
	begun        int64
	charge       charge
	order        sql.NullString
	fingerprint  string
	otherFence   sql.NullInt64
	accepted     string
	refusedFence sql.NullInt64
	status       int
	response     []byte
}

// has reports whether a fingerprint is that of the attempt that began, or was accepted since.
func (o operation) has(fingerprint string) bool {
	return fingerprint != "" && (fingerprint == o.fingerprint || strings.Contains(o.accepted, " "+fingerprint+" "))
}

// belongsToAnother reports whether the row is certain not to be that of the request with this
// fingerprint. An accepted attempt that had no fingerprint may have been any request.
func (o operation) belongsToAnother(fingerprint string) bool {
	return o.fingerprint != "" && fingerprint != "" && !o.has(fingerprint) && !o.has("none")
}

// charge charges a card, once for each operation.
func (s *service) charge(w http.ResponseWriter, r *http.Request) {
	c, order, err := readCharge(w, r)
	if err != nil {
		refuse(w, http.StatusBadRequest, err)
		return
	}
	w = marking(w, r)
	// A request that did not come through onced is an operation of its own, and so is its retry.
	name := cmp.Or(r.Header.Get("Onced-Operation"), rand.Text())
	o, err := s.write(r.Context(), begin, name, fence(r), time.Now().Unix(), c.Amount, c.Card, order, fingerprint(r))
	known := o.has(fingerprint(r))
	equal := o.charge == c && (!o.order.Valid || o.order.String == order)
	if err == nil && o.fingerprint != "" && !known && equal {
		// Note the fingerprint, since outcome sees no charge.
		o, err = s.write(r.Context(), accept, name, fence(r), cmp.Or(fingerprint(r), "none"))
	}
	switch {
	case err != nil:
		unknown(w, err)
		return
	case o.state == refused, !known && o.refusedFence.Valid && fence(r) <= o.refusedFence.Int64:
		// We told onced that this attempt did nothing. onced does not record a 503 with
		// Retry-After, so the client's retry runs.
		w.Header().Set("Retry-After", "1")
		refuse(w, http.StatusServiceUnavailable, errLate)
		return
	case !known && !equal:
		// Note the fence: if this 422 is lost, outcome must report it, not the first charge.
		if _, err := s.db.ExecContext(r.Context(), `UPDATE charges SET other_fence = ? WHERE operation = ?`, fence(r), name); err != nil {
			unknown(w, err)
			return
		}
		refuse(w, http.StatusUnprocessableEntity, errOtherCharge)
		return
	}
	if o, err = s.finish(r.Context(), o); err != nil {
		unknown(w, err)
		return
	}
	o.send(w, o.status)
}

// outcome tells onced what became of an attempt: the status that the client should have got, none
// if nothing was charged, or pending if that is not known yet. If the charge was begun, outcome
// finishes it first.
func (s *service) outcome(w http.ResponseWriter, r *http.Request) {
	name := r.Header.Get("Onced-Operation")
	if name == "" {
		refuse(w, http.StatusBadRequest, errors.New("the header Onced-Operation is missing: only onced asks here"))
		return
	}
	w = marking(w, r)
	// The attempt may still arrive. If it has not begun yet, refuseUpTo makes sure that it never
	// does.
	o, err := s.write(r.Context(), refuseUpTo, name, fence(r))
	other := o.otherFence.Valid && o.otherFence.Int64 == fence(r)
	if err == nil && !other && o.belongsToAnother(fingerprint(r)) {
		// The attempt has not arrived. Its charge may be equal, so it must be refused too.
		o, err = s.write(r.Context(), refuseOther, name, fence(r), fingerprint(r))
	}
	none := o.state == refused || !other && o.belongsToAnother(fingerprint(r))
	if err == nil && !none && !other {
		o, err = s.finish(r.Context(), o)
	}
	w.Header().Set("Onced-Fence", r.Header.Get("Onced-Fence"))
	switch {
	case err != nil:
		log.Println("an outcome is not known yet:", err)
		w.Header().Set("Onced-Outcome", "pending") // onced asks again
		w.WriteHeader(http.StatusOK)
	case none:
		w.Header().Set("Onced-Outcome", "none")
		w.WriteHeader(http.StatusOK)
	case other:
		w.Header().Set("Onced-Outcome", "422")
		refuse(w, http.StatusOK, errOtherCharge)
	default:
		w.Header().Set("Onced-Outcome", strconv.Itoa(o.status))
		o.send(w, http.StatusOK)
	}
}

// write changes the row of an operation, and returns the new row. Both happen in one transaction.
// So if an attempt and an outcome check arrive at the same time, the second one sees what the first one
// has done. If this call is the one that moves the row to done, it also books the charge.
func (s *service) write(ctx context.Context, statement, name string, values ...any) (operation, error) {
	o := operation{name: name}
	tx, err := s.db.BeginTx(ctx, nil)
	if err != nil {
		return o, err
	}
	defer tx.Rollback()
	result, err := tx.ExecContext(ctx, statement, append([]any{name}, values...)...)
	if err != nil {
		return o, err
	}
	changed, err := result.RowsAffected()
	if err != nil {
		return o, err
	}
	err = tx.QueryRowContext(ctx, `SELECT state, begun, amount, card, order_id, fingerprint, other_fence, accepted, refused_fence, status, answer FROM charges WHERE operation = ?`, name).
		Scan(&o.state, &o.begun, &o.charge.Amount, &o.charge.Card, &o.order, &o.fingerprint, &o.otherFence, &o.accepted, &o.refusedFence, &o.status, &o.response)
	if err != nil {
		return o, err
	}
	o.first = changed == 1 && statement == begin
	if changed == 1 && statement == complete {
		if err := book(ctx, tx, o); err != nil {
			return o, err
		}
	}
	return o, tx.Commit()
}

// book does the shop's own bookkeeping. It runs once for each operation.
func book(ctx context.Context, tx *sql.Tx, o operation) error {
	if o.status != http.StatusCreated {
		return nil // the provider refused the charge
	}
	var made charge
	if err := json.Unmarshal(o.response, &made); err != nil {
		return fmt.Errorf("read the payment provider's response: %w", err)
	}
	_, err := tx.ExecContext(ctx, `INSERT INTO bookings (operation, charge, amount) VALUES (?, ?, ?)`, o.name, made.ID, made.Amount)
	return err
}

func (s *service) bookings(w http.ResponseWriter, r *http.Request) {
	var list []byte
	err := s.db.QueryRowContext(r.Context(), `
		SELECT json_group_array(json_object('operation', operation, 'charge', charge, 'amount', amount) ORDER BY id) FROM bookings`).Scan(&list)
	if err != nil {
		refuse(w, http.StatusInternalServerError, err)
		return
	}
	respond(w, http.StatusOK, map[string]json.RawMessage{"bookings": list})
}

// finish asks the provider to charge the card, and stores the response. It runs again until the
// outcome is known, perhaps at the same time as an earlier call. That is safe: for the same
// Idempotency-Key the provider charges once, and always gives the same response. It is not enough to
// ask the provider whether it knows the key, since an earlier request may still arrive there.
func (s *service) finish(ctx context.Context, o operation) (operation, error) {
	switch {
	case o.state == done:
		return o, nil
	case time.Since(time.Unix(o.begun, 0)) > providerKeyLifetime:
		return o, errors.New("the processor may have forgotten the key and charge again: look there for the charge")
	}
	status, response, err := s.askProvider(ctx, o)
	if err != nil {
		return o, err
	}
	return s.write(ctx, complete, o.name, status, response)
}

func (s *service) askProvider(ctx context.Context, o operation) (status int, response []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, providerTimeout)
	defer cancel()
	body, err := json.Marshal(o.charge)
	if err != nil {
		return 0, nil, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, s.provider.JoinPath("charges").String(), bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	r.Header.Set("Idempotency-Key", o.name)
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		return 0, nil, err
	}
	defer res.Body.Close()
	response, err = io.ReadAll(res.Body)
	switch {
	case err != nil:
		return 0, nil, err
	case !isResult(res.StatusCode, response, o.first || res.Header.Get("Idempotent-Replayed") == "true"):
		return 0, nil, fmt.Errorf("the payment provider responded with %s: %s", res.Status, response)
	}
	return res.StatusCode, response, nil
}

// isResult reports whether the provider's response says what became of the charge. A refusal does:
// every repeat would get it too, so taking it for unknown would block the order for good. But a 400 is
// a refusal only if it is about the first call. A later one may be new, and follow a charge.
func isResult(status int, body []byte, aboutFirstCall bool) bool {
	if status == http.StatusBadRequest {
		var refusal struct{ Type string }
		return aboutFirstCall && json.Unmarshal(body, &refusal) == nil && refusal.Type != idempotencyError
	}
	return status == http.StatusCreated || status == http.StatusPaymentRequired
}

// fence returns the fence of the attempt, which grows with each one. It is 0 without onced.
func fence(r *http.Request) int64 {
	n, _ := strconv.ParseInt(r.Header.Get("Onced-Fence"), 10, 64)
	return n
}

// fingerprint returns the gateway's hash of the request, or "" if there is none.
func fingerprint(r *http.Request) string {
	if value := r.Header.Get("Onced-Fingerprint"); value != "none" {
		return value
	}
	return ""
}

// marking returns a writer that adds the mark, Onced-Ledger. It tells the gateway that the response comes
// from the row, and with which status. A gateway that sends no Onced-Fingerprint would pass it on to the client.
func marking(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
	if r.Header.Get("Onced-Fingerprint") == "" {
		return w
	}
	return marker{w}
}

type marker struct{ http.ResponseWriter }

func (m marker) WriteHeader(status int) {
	m.Header().Set("Onced-Ledger", strconv.Itoa(status))
	m.ResponseWriter.WriteHeader(status)
}

func (o operation) send(w http.ResponseWriter, status int) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(o.response) // the client may have disconnected
}

// unknown sends a 408, which says that the card may have been charged. Then onced asks for the outcome. It
// would record any other marked error, and every retry would get that.
func unknown(w http.ResponseWriter, err error) {
	log.Println("an outcome is not known yet:", err)
	refuse(w, http.StatusRequestTimeout, errors.New("the card may have been charged: send the request again, with the same key"))
}
