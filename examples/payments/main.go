// Command payments is a payment service to try onced with, and to copy from.
//
//	payments             the service, on $PAYMENTS_ADDR, with its charges in the file $PAYMENTS_DB
//	payments processor   the company that charges the cards, on $PROCESSOR_ADDR, with its charges in the file $PROCESSOR_DB
//
//	POST /charges {"amount":4200,"card":"tok_visa"}  charges; amount in cents
//	GET  /charges                                    lists what the provider has charged
//	GET  /bookings                                   lists what the service has booked
//
// The provider declines the card tok_declined, and takes a second for tok_slow. provider.go
// lists all its cards.
//
// If a request reaches the service directly, each retry charges again. Through onced it charges
// once, whichever process dies in between. service.go shows what the service does for that. With
// the settings in gateway.yaml, a customer pays once even if the app sends the same order under a
// new key.
package main

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	_ "github.com/ncruces/go-sqlite3/driver" // needs no C compiler
)

const (
	maxBody         = 64 << 10
	shutdownTimeout = 5 * time.Second
	headerTimeout   = 5 * time.Second
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		log.Fatalln("payments:", err)
	}
}

// run starts the service or the provider, and stops it when ctx ends.
func run(ctx context.Context, args []string) error {
	providerAddr := cmp.Or(os.Getenv("PROCESSOR_ADDR"), "127.0.0.1:9901")
	switch command := strings.Join(args, " "); command {
	case "":
		db, err := open(cmp.Or(os.Getenv("PAYMENTS_DB"), "payments.db"), serviceSchema, addedColumns...)
		if err != nil {
			return err
		}
		defer db.Close()
		return serve(ctx, cmp.Or(os.Getenv("PAYMENTS_ADDR"), "127.0.0.1:9900"), (&service{db, &url.URL{Scheme: "http", Host: providerAddr}}).routes())
	case "processor":
		db, err := open(cmp.Or(os.Getenv("PROCESSOR_DB"), "processor.db"), providerSchema)
		if err != nil {
			return err
		}
		defer db.Close()
		return serve(ctx, providerAddr, (&provider{db}).routes())
	default:
		return fmt.Errorf(`there is no command %q: run "payments" or "payments processor"`, command)
	}
}

// open opens a database, and creates the tables and columns that it lacks. When a commit returns, it
// is on disk.
func open(file, schema string, columns ...string) (*sql.DB, error) {
	db, err := sql.Open("sqlite3", file)
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1) // SQLite has one writer at a time
	for _, statement := range append([]string{schema}, columns...) {
		// SQLite has no ADD COLUMN IF NOT EXISTS.
		if _, err := db.Exec(statement); err != nil && !strings.Contains(err.Error(), "duplicate column name") {
			db.Close()
			return nil, fmt.Errorf("open %s: %w", file, err)
		}
	}
	return db, nil
}

func serve(ctx context.Context, addr string, handler http.Handler) error {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	log.Printf("listens on %s", listener.Addr())
	server := &http.Server{Handler: handler, ReadHeaderTimeout: headerTimeout}
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	select {
	case err := <-served:
		return fmt.Errorf("serve: %w", err)
	case <-ctx.Done():
	}
	limit, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
	defer cancel()
	if err := server.Shutdown(limit); err != nil {
		return fmt.Errorf("stop: %w", err)
	}
	<-served
	return nil
}

// charge is money taken from a card.
type charge struct {
	ID     string `json:"id,omitempty"`
	Amount int64  `json:"amount"` // cents
	Card   string `json:"card"`
}

// readCharge returns the charge in the body of a request, and the order that it pays for.
func readCharge(w http.ResponseWriter, r *http.Request) (c charge, order string, err error) {
	body := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBody))
	body.DisallowUnknownFields()
	var asked struct {
		charge
		Order string `json:"order"` // see same in gateway.yaml
	}
	if err := body.Decode(&asked); err != nil {
		return c, "", err
	}
	c = asked.charge
	var errs []error
	if c.Amount <= 0 {
		errs = append(errs, fmt.Errorf("amount is %d: give a positive number of cents", c.Amount))
	}
	if c.Card == "" {
		errs = append(errs, errors.New("card is missing"))
	}
	if c.ID != "" {
		errs = append(errs, errors.New("id is given by this service"))
	}
	return c, asked.Order, errors.Join(errs...)
}

// respond sends v as a line of JSON.
func respond(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	// The client may have disconnected.
	_ = json.NewEncoder(w).Encode(v)
}

func refuse(w http.ResponseWriter, status int, why error) {
	respond(w, status, map[string]string{"error": why.Error()})
}
