package main

import (
	"context"
	"database/sql"
	"errors"
	"log"
	"net/http"
	"strings"
	"time"
)

const providerSchema = `
	CREATE TABLE IF NOT EXISTS charges (
		id     INTEGER PRIMARY KEY,
		key    TEXT    NOT NULL UNIQUE,
		amount INTEGER NOT NULL,
		card   TEXT    NOT NULL
	);
	CREATE TABLE IF NOT EXISTS refusals (
		id     INTEGER PRIMARY KEY,
		key    TEXT    NOT NULL UNIQUE,
		amount INTEGER NOT NULL,
		card   TEXT    NOT NULL
	)`

// provider stands in for the payment provider. It treats an Idempotency-Key as Stripe's API v1 does:
// a repeated request gets the first response, also if that was an error, with Idempotent-Replayed.
// Other parameters under the same key are refused. Unlike Stripe, it never forgets a key, and has no 409
// for a concurrent repeat.
//
//	card           charged   response
//	tok_visa…      yes       201
//	tok_slow…      yes       201 after a second
//	tok_fails      yes       502 from a proxy that lost the response. A repeat gets the 201
//	tok_500        yes       500, also for every repeat: only GET /charges shows the charge
//	tok_declined   no        402 card_error
//	any other      no        400 invalid_request_error
type provider struct{ db *sql.DB }

func (p *provider) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /charges", p.charge)
	mux.HandleFunc("GET /charges", p.list)
	return mux
}

func (p *provider) charge(w http.ResponseWriter, r *http.Request) {
	c, _, err := readCharge(w, r)
	key := r.Header.Get("Idempotency-Key")
	if key == "" {
		err = errors.Join(err, errors.New("the header Idempotency-Key is missing"))
	}
	if err != nil {
		fail(w, http.StatusBadRequest, "invalid_request_error", err.Error())
		return
	}
	first, repeated, err := p.record(r.Context(), key, c)
	if repeated && first.Amount == c.Amount && first.Card == c.Card {
		w.Header().Set("Idempotent-Replayed", "true")
	}
	switch {
	case err != nil:
		log.Println("a charge failed:", err)
		fail(w, http.StatusServiceUnavailable, "api_error", "send the charge again, with the same key")
	case first.Amount != c.Amount || first.Card != c.Card:
		fail(w, http.StatusBadRequest, idempotencyError, "the key was first used with other parameters")
	case c.Card == "tok_declined":
		fail(w, http.StatusPaymentRequired, "card_error", "the card was declined")
	case first.ID == "":
		fail(w, http.StatusBadRequest, "invalid_request_error", "there is no such card")
	case c.Card == "tok_500":
		fail(w, http.StatusInternalServerError, "api_error", "something went wrong")
	case c.Card == "tok_fails" && !repeated:
		http.Error(w, "bad gateway", http.StatusBadGateway)
	case isSlow(c.Card):
		time.Sleep(time.Second)
		fallthrough
	default:
		respond(w, http.StatusCreated, first)
	}
}

// record stores the first request with a key, and returns it. Its ID is empty if nothing was charged.
func (p *provider) record(ctx context.Context, key string, c charge) (first charge, repeated bool, err error) {
	tx, err := p.db.BeginTx(ctx, nil)
	if err != nil {
		return c, false, err
	}
	defer tx.Rollback()
	err = tx.QueryRowContext(ctx, `
		SELECT 'ch_' || id, amount, card FROM charges WHERE key = ?1 UNION ALL
		SELECT '', amount, card FROM refusals WHERE key = ?1`, key).Scan(&first.ID, &first.Amount, &first.Card)
	if !errors.Is(err, sql.ErrNoRows) {
		return first, true, err
	}
	insert := `INSERT INTO refusals (key, amount, card) VALUES (?, ?, ?) RETURNING ''`
	if strings.HasPrefix(c.Card, "tok_visa") || c.Card == "tok_fails" || c.Card == "tok_500" || isSlow(c.Card) {
		insert = `INSERT INTO charges (key, amount, card) VALUES (?, ?, ?) RETURNING 'ch_' || id`
	}
	if err := tx.QueryRowContext(ctx, insert, key, c.Amount, c.Card).Scan(&c.ID); err != nil {
		return c, false, err
	}
	return c, false, tx.Commit()
}

func isSlow(card string) bool { return strings.HasPrefix(card, "tok_slow") }

// idempotencyError is the type of the one 400 that is no refusal of the charge: the first request
// with the key may have charged the card.
const idempotencyError = "idempotency_error"

func fail(w http.ResponseWriter, status int, kind, message string) {
	respond(w, status, map[string]string{"type": kind, "error": message})
}

func (p *provider) list(w http.ResponseWriter, r *http.Request) {
	made := []charge{}
	rows, err := p.db.QueryContext(r.Context(), `SELECT 'ch_' || id, amount, card FROM charges ORDER BY id`)
	if err == nil {
		defer rows.Close()
		for rows.Next() {
			var c charge
			err = errors.Join(err, rows.Scan(&c.ID, &c.Amount, &c.Card))
			made = append(made, c)
		}
		err = errors.Join(err, rows.Err())
	}
	if err != nil {
		refuse(w, http.StatusInternalServerError, err)
		return
	}
	respond(w, http.StatusOK, map[string][]charge{"charges": made})
}
