package client_test

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"time"

	"github.com/onced/onced/client"
)

// A retry with the same key gets the same resource, from whichever node.
func ExampleClient_CreateResource() {
	ctx := context.Background()
	c, err := client.New(client.Config{Nodes: []string{"127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	for range 2 {
		created, err := c.CreateResource(ctx, map[string]string{"name": "Ada"}, client.CreateOptions{Key: "signup-7"})
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(string(created.Data), created.Replayed) // false, then true with the same created.ID
	}
	c.CloseIdleConnections()
	// Output:
	// {"name":"Ada"} false
	// {"name":"Ada"} true
}

// Ticket is a hold or an order.
type Ticket struct {
	Type  string `json:"type"`
	Event string `json:"event"`
	Seat  string `json:"seat"`
}

// A hold expires, unless an order replaces it in time.
func ExampleClient_CreateResource_replace() {
	ctx := context.Background()
	c, err := client.New(client.Config{Nodes: []string{"127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()
	hold, err := c.CreateResource(ctx, Ticket{"hold", "gala", "A7"}, client.CreateOptions{Key: "hold-A7", ExpiresIn: 10 * time.Minute})
	if err != nil {
		log.Fatal(err) // ErrDuplicateResource: the seat is taken
	}
	order, err := c.CreateResource(ctx, Ticket{"order", "gala", "A7"}, client.CreateOptions{Key: "order-A7", Replaces: hold.ID})
	if err != nil {
		log.Fatal(err) // ErrResourceGone: the hold has ended
	}
	_, err = c.GetResource(ctx, hold.ID)
	fmt.Println(errors.Is(err, client.ErrNotFound), hold.ExpiresAt.IsZero(), order.ExpiresAt.IsZero())
	// Output: true false true
}

// A follower prints each resource that is created after its cursor.
func ExampleClient_FollowResources() {
	c, err := client.New(client.Config{Nodes: []string{"127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()
	var cursor string
	follow := func(ctx context.Context) error {
		for resource, err := range c.FollowResources(ctx, cursor) {
			if err != nil {
				return err
			}
			fmt.Println(string(resource.Data))
			cursor = resource.ID
		}
		return nil
	}
	log.Print(follow(context.Background()))
}

// Mail is a message from a queue.
type Mail struct{ ID string }

// server stands for a mail server.
type server struct{}

func connect(context.Context) (*server, error) { return &server{}, nil }

func (*server) send(_ context.Context, message Mail) error {
	fmt.Println("sending mail", message.ID)
	return nil
}

// A queue may deliver a message twice, and to two workers at once. The mail is
// sent once.
func ExampleClient_Do() {
	c, err := client.New(client.Config{Nodes: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()

	ctx := context.Background()
	for _, message := range []Mail{{"42"}, {"42"}} {
		err := c.Do(ctx, "mail-"+message.ID, func(ctx context.Context, claim client.Claim) error {
			server, err := connect(ctx)
			if err != nil {
				return fmt.Errorf("%w: %w", client.ErrNothingDone, err) // nothing was sent: the queue delivers it again
			}
			return server.send(ctx, message)
		}, client.DoOptions{TTL: 14 * 24 * time.Hour})
		switch {
		case err == nil:
			fmt.Println("acknowledge it")
		case errors.Is(err, client.ErrOutcomeUnknown):
			fmt.Println("move it to the dead letters")
		default:
			fmt.Println("deliver it again")
		}
	}
	// Output:
	// sending mail 42
	// acknowledge it
	// acknowledge it
}

// receipt is the result of a charge.
type receipt struct {
	Charge   string
	Declined bool
}

// An order is charged once. Every call returns the receipt.
func ExampleDo() {
	c, err := client.New(client.Config{Nodes: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()

	charge := func(context.Context) (receipt, error) {
		fmt.Println("charging the card")
		return receipt{Charge: "ch_1"}, nil
	}
	ctx := context.Background()
	for range 2 {
		paid, err := client.Do(ctx, c, "order-7", func(ctx context.Context, claim client.Claim) (receipt, error) {
			return charge(ctx)
		})
		fmt.Println(paid.Charge, err)
	}
	// Output:
	// charging the card
	// ch_1 <nil>
	// ch_1 <nil>
}

// The connection to the card provider breaks after it has charged the card, so the outcome is
// unknown. The next call asks the provider instead of charging again.
func ExampleDo_settle() {
	c, err := client.New(client.Config{Nodes: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()

	provider := map[string]receipt{} // the charges of the provider, by key
	charge := func(ctx context.Context, claim client.Claim) (receipt, error) {
		provider[claim.Key] = receipt{Charge: "ch_2"}
		return receipt{}, errors.New("connection reset")
	}
	settle := func(ctx context.Context, lost client.Claim) (*client.Response, error) {
		paid, found := provider[lost.Key]
		if !found {
			return nil, errors.New("the provider may still be at it")
		}
		return client.JSON(paid)
	}

	_, err = client.Do(context.Background(), c, "order-8", charge)
	fmt.Println(errors.Is(err, client.ErrOutcomeUnknown))
	paid, err := client.Do(context.Background(), c, "order-8", charge, client.DoOptions{Settle: settle})
	fmt.Println(paid.Charge, err)
	// Output:
	// true
	// ch_2 <nil>
}

// A customer has two tabs open, and each sends the order under a key of its own.
func ExampleDo_same() {
	c, err := client.New(client.Config{Nodes: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()

	ctx, customer, order := context.Background(), "customer-7", "order-9"
	charge := func(context.Context, client.Claim) (receipt, error) { return receipt{Charge: "ch_3"}, nil }
	for _, key := range []string{"first-tab", "second-tab"} {
		paid, err := client.Do(ctx, c, key, charge, client.DoOptions{
			Same: &client.Same{Purchase: client.PurchaseOf("charge", customer, order), Refuse: true},
		})
		if e, ok := errors.AsType[*client.Error](err); ok && errors.Is(err, client.ErrSameRequest) {
			// If it is not completed, call Do with e.Key and Settle. To charge twice, set Same.Allow to e.Operation.
			fmt.Println("the other charge is", e.State)
			continue
		}
		fmt.Println(paid.Charge, err)
	}
	// Output:
	// ch_3 <nil>
	// the other charge is completed
}

type userKey struct{}

// authenticate stands for the service's authentication. Here every token is one of user 7.
func authenticate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), userKey{}, "user 7")))
	})
}

func userID(ctx context.Context) string {
	id, _ := ctx.Value(userKey{}).(string)
	return id
}

func byUser(r *http.Request) (string, error) { return userID(r.Context()), nil }

// At its end a service first stops its server, and then waits for what is not recorded yet.
func ExampleClient_Shutdown() {
	c, err := client.New(client.Config{Nodes: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	server := &http.Server{}

	ctx, cancel := context.WithTimeout(context.Background(), 25*time.Second)
	defer cancel()
	if err := errors.Join(server.Shutdown(ctx), c.Shutdown(ctx)); err != nil {
		log.Print(err)
	}
	// Output:
}

// A handler that charges a card runs once, however often the request is sent, and with whichever of
// the user's tokens.
func ExampleMiddleware() {
	mux := http.NewServeMux()
	charges := 0
	charge := func(w http.ResponseWriter, r *http.Request) {
		charges++
		w.WriteHeader(http.StatusCreated)
		fmt.Fprintf(w, "charge %d", charges)
	}

	c, err := client.New(client.Config{Nodes: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	once := client.Middleware(c, client.MiddlewareConfig{
		KeyRequired: true,
		Namespace: func(r *http.Request) (string, error) {
			return userID(r.Context()), nil // as your authentication has found it
		},
	})
	mux.Handle("POST /charges", authenticate(once(http.HandlerFunc(charge))))

	defer c.CloseIdleConnections()
	server := httptest.NewServer(mux)
	defer server.Close()

	for i := range 3 {
		req, err := http.NewRequest(http.MethodPost, server.URL+"/charges", strings.NewReader(`{"amount":5}`))
		if err != nil {
			log.Fatal(err)
		}
		req.Header.Set("Authorization", fmt.Sprint("Bearer token-", i))
		req.Header.Set("Idempotency-Key", "order-7")
		resp, err := server.Client().Do(req)
		if err != nil {
			log.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		fmt.Printf("%d %s, replayed: %t\n", resp.StatusCode, body, resp.Header.Get("Idempotent-Replayed") == "true")
	}
	// Output:
	// 201 charge 1, replayed: false
	// 201 charge 1, replayed: true
	// 201 charge 1, replayed: true
}

// A process may die after it has charged a card and before it has responded. The next retry gets the
// response from the service's database.
func ExampleMiddleware_settle() {
	c, err := client.New(client.Config{Nodes: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	charges := map[string]string{} // a table of the service's database
	pay := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		claim, _ := client.ClaimFromContext(r.Context())
		charges[claim.Key] = "charge 1"
		panic("the process dies")
	})
	settle := func(ctx context.Context, lost client.Claim) (*client.Response, error) {
		charge, found := charges[lost.Key]
		if !found { // a real service also stores that it refuses lost.Fence and lower ones
			return nil, client.ErrNothingDone
		}
		return &client.Response{Status: http.StatusCreated, Body: []byte(charge)}, nil
	}
	idempotent := client.Middleware(c, client.MiddlewareConfig{Namespace: byUser, Settle: settle, Route: "charges", SettleContext: ctx, Log: slog.New(slog.DiscardHandler)})

	for range 2 {
		req := httptest.NewRequest(http.MethodPost, "/payments", strings.NewReader(`{"amount":5}`))
		req.Header.Set("Idempotency-Key", "order-9")
		w := httptest.NewRecorder()
		authenticate(idempotent(pay)).ServeHTTP(w, req)
		fmt.Println(w.Code, "replayed:", w.Header().Get("Idempotent-Replayed") == "true")
	}
	// Output:
	// 504 replayed: false
	// 201 replayed: true
}

// A cluster with TLS and tokens. `onced cert ca` and `onced token create` print
// the files.
func ExampleNew() {
	authorities, err := os.ReadFile("ca.pem")
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authorities)
	c, err := client.New(client.Config{Nodes: []string{"n1:8001", "n2:8001", "n3:8001"}, RootCAs: roots, TokenFile: "shop.token"})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()
}

// errors.Is says what went wrong, and *Error has the details.
func ExampleError() {
	c, err := client.New(client.Config{Nodes: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()

	if _, err := c.Claim(context.Background(), "job-1", client.ClaimOptions{OnLapse: client.Block}); err != nil {
		log.Fatal(err)
	}
	_, err = c.Claim(context.Background(), "job-1", client.ClaimOptions{OnLapse: client.Block})
	if e, ok := errors.AsType[*client.Error](err); ok {
		fmt.Println(e.Code(), e.Status, e.Retryable)
	}
	fmt.Println(errors.Is(err, client.ErrInProgress))
	// Output:
	// in-progress 409 true
	// true
}

// A handler passes the fence of its claim to whatever it changes. That can refuse an older attempt.
func ExampleClaimFromContext() {
	c, err := client.New(client.Config{Nodes: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()

	h := client.Middleware(c, client.MiddlewareConfig{Namespace: byUser})(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if claim, ok := client.ClaimFromContext(r.Context()); ok {
			fmt.Fprintf(w, "attempt %d, fenced: %t", claim.Attempt, claim.Fence > 0)
		}
	}))
	req := httptest.NewRequest(http.MethodPost, "/", nil)
	req.Header.Set("Idempotency-Key", "fence-1")
	w := httptest.NewRecorder()
	authenticate(h).ServeHTTP(w, req)
	fmt.Println(w.Body)
	// Output:
	// attempt 1, fenced: true
}

// A customer cancels a checkout, and the charge arrives late.
func ExampleCancelHandler() {
	c, err := client.New(client.Config{Nodes: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()

	mux := http.NewServeMux()
	charge := func(http.ResponseWriter, *http.Request) { fmt.Println("the card is charged") }
	cfg := client.MiddlewareConfig{KeyRequired: true, Namespace: byUser}
	mux.Handle("POST /charges", client.Middleware(c, cfg)(http.HandlerFunc(charge)))
	mux.Handle("POST /.well-known/onced/cancel", client.CancelHandler(c, cfg))

	send := func(path, body string) {
		r := httptest.NewRequest(http.MethodPost, path, strings.NewReader(body))
		r.Header.Set("Authorization", "Bearer customer-7")
		r.Header.Set("Idempotency-Key", "order-8")
		w := httptest.NewRecorder()
		authenticate(mux).ServeHTTP(w, r)
		fmt.Println(path, w.Code)
	}
	send("/.well-known/onced/cancel", `{"method":"POST","path":"/charges"}`)
	send("/charges", `{"amount":4200}`)
	// Output:
	// /.well-known/onced/cancel 200
	// /charges 409
}

// Look-ups and validation come before Do, and only the side effect is inside.
func ExampleClient_Do_checksFirst() {
	c, err := client.New(client.Config{Nodes: []string{"127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()
	sendTicket := func(ctx context.Context, bookingID string) error {
		booking, err := c.GetResource(ctx, bookingID) // inside Do, ErrNotFound would block the key
		if err != nil {
			return err
		}
		return c.Do(ctx, "ticket:"+booking.ID, func(context.Context, client.Claim) error {
			return nil // send the ticket here
		})
	}
	fmt.Println(errors.Is(sendTicket(context.Background(), "no-such-booking"), client.ErrNotFound))
	// Output: true
}

// In an errgroup, the error of charge may be another job's decline. The context tells them apart.
func ExampleClient_Do_declined() {
	c, err := client.New(client.Config{Nodes: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()

	errDeclined := errors.New("the card was declined")
	charge := func(context.Context) error { return errDeclined } // the payment provider's library
	err = c.Do(context.Background(), "declined-order", func(ctx context.Context, claim client.Claim) error {
		err := charge(ctx)
		if ctx.Err() == nil && errors.Is(err, errDeclined) {
			return fmt.Errorf("%w: %w", client.ErrNothingDone, err)
		}
		return err
	})
	fmt.Println(err)
	// Output: nothing was done: the card was declined
}

// Each create has its own outcome.
func ExampleClient_CreateResources() {
	ctx := context.Background()
	c, err := client.New(client.Config{Nodes: []string{"127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()
	for _, outcome := range c.CreateResources(ctx, []client.Create{
		{Data: "first", CreateOptions: client.CreateOptions{Key: "event-1"}},
		{Data: "second", CreateOptions: client.CreateOptions{Key: "event-2"}},
	}) {
		if outcome.Err != nil {
			log.Fatal(outcome.Err)
		}
		fmt.Println(string(outcome.Data), outcome.Replayed)
	}
	// Output:
	// "first" false
	// "second" false
}
