// Command ledger is the shop of examples/fastapi and examples/express, in Go. It charges and books
// each order once, also if it is killed. It needs the same variables, and has the same routes.
//
// It books with database/sql. With DATABASE_LIBRARY=gorm or pgx it books in that library's own
// transaction: gorm.go and pgx.go have the adapters.
//
// The tests of this directory run all the shops, with the ledgers of their client libraries, on a
// real PostgreSQL: scripts/test ledger.
package main

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"
	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/onced/onced/client"
)

var (
	secret    = []byte(os.Getenv("JWT_SECRET"))
	provider  = "http://" + cmp.Or(os.Getenv("PROCESSOR_ADDR"), "127.0.0.1:9901")
	printable = regexp.MustCompile(`^\PC{1,200}$`)
)

type order struct {
	Customer string `json:"customer"`
	Order    string `json:"order"`
	Amount   int32  `json:"amount"` // cents
	Card     string `json:"card"`
}

func main() {
	if os.Getenv("DATABASE_URL") == "" || len(secret) == 0 {
		log.Fatal("set DATABASE_URL and JWT_SECRET: see examples/README.md")
	}
	db, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	db.SetMaxOpenConns(10)
	db.SetMaxIdleConns(10)

	mux := http.NewServeMux()
	var pay payHandler
	switch library := os.Getenv("DATABASE_LIBRARY"); library {
	case "":
		pay = withSQL(mux, db)
	case "gorm":
		pay = withGORM(mux, db)
	case "pgx":
		pay = withPgx(mux, os.Getenv("DATABASE_URL"))
	default:
		log.Fatalf("DATABASE_LIBRARY is %q: use gorm or pgx, or leave it out for database/sql", library)
	}
	mux.HandleFunc("POST /charges", authenticated(func(w http.ResponseWriter, r *http.Request, customer string) {
		// Check before the charge what the booking would refuse.
		var o order
		err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 64<<10)).Decode(&o)
		if err != nil || !printable.MatchString(o.Order) || !printable.MatchString(o.Card) || o.Amount <= 0 {
			http.Error(w, `send JSON such as {"order":"7","amount":4200,"card":"tok_visa"}`, http.StatusUnprocessableEntity)
			return
		}
		o.Customer = customer
		pay(w, r, o)
	}))
	mux.HandleFunc("GET /bookings", authenticated(func(w http.ResponseWriter, r *http.Request, customer string) {
		var list string
		err := db.QueryRowContext(r.Context(), `
			SELECT coalesce(json_agg(json_build_object('order', order_id, 'charge', charge, 'amount', amount) ORDER BY id), '[]')
			FROM bookings WHERE customer = $1`, customer).Scan(&list)
		if err != nil {
			log.Println("list bookings:", err)
			http.Error(w, "the bookings cannot be read", http.StatusInternalServerError)
			return
		}
		fmt.Fprintf(w, `{"bookings":%s}`, list)
	}))
	// Names the caller for the gateway. So a retry with a renewed token is still a retry.
	mux.HandleFunc("GET /me", authenticated(func(w http.ResponseWriter, _ *http.Request, customer string) {
		_ = json.NewEncoder(w).Encode(map[string]string{"id": customer}) // the gateway may have disconnected
	}))
	// Stands in for your login. It asks for no password: remove it from a real shop.
	mux.HandleFunc("POST /token/{name}", func(w http.ResponseWriter, r *http.Request) {
		claims := jwt.MapClaims{"sub": r.PathValue("name"), "exp": time.Now().Add(5 * time.Minute).Unix()}
		token, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString(secret) // any bytes are a valid key
		fmt.Fprint(w, token)
	})
	server := &http.Server{Addr: "127.0.0.1:" + cmp.Or(os.Getenv("PORT"), "9900"), Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	log.Fatal(server.ListenAndServe())
}

// payHandler charges and books an order, and sends the response.
type payHandler func(http.ResponseWriter, *http.Request, order)

// withSQL sets up a ledger that books with database/sql, and serves its outcome checks.
func withSQL(mux *http.ServeMux, db *sql.DB) payHandler {
	ledger := &client.Ledger{DB: db}
	pay := client.AddWork(ledger, "charge", client.Work[order, string]{Charge: charge, Book: book, RepeatFor: 23 * time.Hour})
	mux.HandleFunc("POST /charges/outcome", ledger.Outcome)
	return pay
}

// charge returns the id of the charge, or "" if the provider refused it. It may run again with the
// same operation, and the provider then repeats its response. An error leaves the outcome unknown.
func charge(ctx context.Context, operation string, o order) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	body, err := json.Marshal(map[string]any{"amount": o.Amount, "card": o.Card})
	if err != nil {
		return "", err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, provider+"/charges", bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	r.Header.Set("Idempotency-Key", operation)
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	var made struct{ ID, Type string }
	if err := json.NewDecoder(res.Body).Decode(&made); err != nil {
		return "", fmt.Errorf("the payment provider responded with %s: %w", res.Status, err)
	}
	aboutFirstCall := client.IsFirstCharge(ctx) || res.Header.Get("Idempotent-Replayed") == "true"
	switch {
	case res.StatusCode == http.StatusCreated:
		return made.ID, nil
	case res.StatusCode == http.StatusPaymentRequired, res.StatusCode == http.StatusBadRequest && aboutFirstCall && made.Type != "idempotency_error":
		return "", nil // declined, or no such card
	}
	return "", fmt.Errorf("the payment provider responded with %s", res.Status) // the card may have been charged
}

const insertBooking = "INSERT INTO bookings (customer, order_id, charge, amount) VALUES ($1, $2, $3, $4) RETURNING id"

// book books the charge. This is committed once, together with the response.
func book(ctx context.Context, tx *sql.Tx, o order, chargeID string) (*client.Response, error) {
	if chargeID == "" {
		return declined()
	}
	var id int
	if err := tx.QueryRowContext(ctx, insertBooking, o.Customer, o.Order, chargeID, o.Amount).Scan(&id); err != nil {
		return nil, err
	}
	return booked(chargeID, id)
}

func declined() (*client.Response, error) {
	return jsonResponse(http.StatusPaymentRequired, map[string]any{"error": "the card was declined"})
}

func booked(chargeID string, booking int) (*client.Response, error) {
	return jsonResponse(http.StatusCreated, map[string]any{"id": chargeID, "booking": booking})
}

func jsonResponse(status int, body any) (*client.Response, error) {
	res, err := client.JSON(body)
	if err == nil {
		res.Status = status
	}
	return res, err
}

// authenticated calls handle with the customer whom the request's token names.
func authenticated(handle func(w http.ResponseWriter, r *http.Request, customer string)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var claims jwt.RegisteredClaims
		_, err := jwt.ParseWithClaims(strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "), &claims,
			func(*jwt.Token) (any, error) { return secret, nil }, jwt.WithValidMethods([]string{"HS256"}), jwt.WithExpirationRequired())
		if err != nil || claims.Subject == "" {
			w.Header().Set("WWW-Authenticate", "Bearer")
			http.Error(w, "the token is not valid", http.StatusUnauthorized)
			return
		}
		handle(w, r, claims.Subject)
	}
}
