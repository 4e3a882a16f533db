// Tickets is a shop that sells each seat once, and a worker that sends one mail for each order. All their
// state is in onced. README.md shows how to run them.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"strings"
	"time"

	"github.com/onced/onced/client"
)

var (
	nodes     = flag.String("nodes", "127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003", "the nodes of the cluster")
	listen    = flag.String("listen", "127.0.0.1:8080", "the address to serve")
	holdFor   = flag.Duration("hold", 10*time.Minute, "how long a seat is held")
	worker    = flag.Bool("worker", false, "send the mails instead of serving")
	mailbox   = flag.String("mailbox", "mail.txt", "the file that gets the mails")
	mailDelay = flag.Duration("mail-delay", 0, "how long the mail provider takes to confirm a mail that it has sent")
	lease     = flag.Duration("lease", 5*time.Second, "how long a mail's key stays claimed after the worker has died")
)

// These are the cluster's unique fields. A resource that lacks a part of a field never conflicts in it.
const (
	emailField  = "lower(trim(email))" // one user for each address
	seatField   = "event+seat"         // one hold or order for each seat
	holdField   = "hold"               // finds the order that has replaced a hold
	workerField = "worker"             // finds the worker's cursor
)

// item is the data of a resource. Only a user has personal data, so one erase removes it all.
type item struct {
	Type string `json:"type"` // "user", "hold", "order" or "cursor"

	Email string `json:"email,omitempty"` // of a user

	User  string `json:"user,omitempty"` // of a hold or an order
	Event string `json:"event,omitempty"`
	Seat  string `json:"seat,omitempty"`
	Hold  string `json:"hold,omitempty"` // of an order

	Worker string `json:"worker,omitempty"` // of a cursor
	After  string `json:"after,omitempty"`
}

func main() {
	flag.Parse()
	if *holdFor < time.Second { // 0 would hold a seat forever
		log.Fatalf("--hold is %v: use at least 1s", *holdFor)
	}
	onced, err := client.New(client.Config{Nodes: strings.Split(*nodes, ",")})
	if err != nil {
		log.Fatal(err)
	}
	if err := checkFields(onced); err != nil {
		log.Fatal(err)
	}
	if *worker {
		log.Fatalf("the worker has stopped: %v", work(context.Background(), onced))
	}
	log.Printf("serving http://%s", *listen)
	log.Fatal((&http.Server{Addr: *listen, Handler: shop{onced}.routes(), ReadTimeout: 10 * time.Second}).ListenAndServe())
}

// checkFields fails if the cluster lacks a unique field, or is still building it. We would then sell a seat twice.
func checkFields(onced *client.Client) error {
	for _, field := range []string{emailField, seatField, holdField, workerField} {
		values := make([]string, len(strings.Split(field, "+")))
		if _, err := onced.FindResourceByParts(context.Background(), field, values...); err != nil && !errors.Is(err, client.ErrNotFound) {
			return fmt.Errorf("start the nodes with --unique '%s': %w", field, err)
		}
	}
	return nil
}
