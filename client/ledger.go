package client

import (
	"cmp"
	"context"
	"database/sql"
	_ "embed" // for LedgerSQL
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"runtime/debug"
	"strings"
	"sync"
	"time"
)

// The functions of ledger.sql make all decisions. Each returns a ledgerStep: an answer to send, or
// work to do. Work with a Charge takes two transactions, and the card is charged between them:
//
//	begin    onced_begin stores the row, with the input            commit
//	finish   Charge, then onced_finish, Book and onced_answer      commit

// LedgerSQL creates the table and the functions of a [Ledger] in PostgreSQL. It holds all the rules,
// and explains them. Run it with your migrations: running it again does no harm.
//
//go:embed ledger.sql
var LedgerSQL string

// Ledger makes a service behind a gateway do its work exactly once, also if it crashes. It keeps a
// row for each request in the service's own PostgreSQL, and never talks to the cluster. Add work
// with [AddWork], and serve [Ledger.Outcome] at the path of the gateway's setting settle.
//
// It needs the gateway's headers, so it does not work behind [Middleware].
type Ledger struct {
	// DB is the service's pool. The ledger takes its own connections from it.
	DB *sql.DB
	// Logger gets the errors that clients see as 408. Default: slog.Default().
	Logger *slog.Logger

	kinds sync.Map // by name: *ledgerKind
}

// Work is a kind of work, such as a charge or a refund. In is what a request asks for. It is stored
// as JSON, and Charge and Book get it from there. They may run long after the request, from
// [Ledger.Outcome]. So put everything they need into In, also the user.
//
// An error or a panic of either is answered with 408. The gateway then asks Outcome what became of
// the request. A declined card is no error: return it as a Result, and have Book answer 402.
type Work[In, Result any] struct {
	// Charge does the part outside the database. operation is the id of the request. Charge may be
	// called again with it, also concurrently, so pass it on as the idempotency key. Set a time limit:
	// a client that disconnects does not cancel ctx. Without Charge, the work is one transaction.
	Charge func(ctx context.Context, operation string, in In) (Result, error)
	// Book writes to the database, through tx alone, and returns the answer. Both are committed
	// together, once. The status must be final: below 500, and not 307, 308, 401, 408, 421, 425 or 429.
	// After a serialization failure or a deadlock, Book runs again in a new transaction.
	Book func(ctx context.Context, tx *sql.Tx, in In, result Result) (*Response, error)
	// RepeatFor is how long Charge may be repeated: less than the processor keeps its idempotency
	// keys. With 0 it is never repeated, and a person decides after a crash.
	RepeatFor time.Duration
}

// AddWork adds a kind of work to a ledger, and returns the function that answers its requests. Call
// that outside any transaction. The name is stored with each row, so keep it. AddWork panics if the
// name is taken, or the work is not valid.
func AddWork[In, Result any](l *Ledger, name string, work Work[In, Result]) func(http.ResponseWriter, *http.Request, In) {
	if work.Book == nil || work.RepeatFor < 0 || work.RepeatFor > 0 && work.Charge == nil {
		panic(fmt.Sprintf("onced: work %q needs Book, and for a RepeatFor, which must be positive, Charge too", name))
	}
	kind := kindOf(name, work)
	if _, taken := l.kinds.LoadOrStore(name, kind); taken {
		panic(fmt.Sprintf("onced: the ledger has work named %q already", name))
	}
	return func(w http.ResponseWriter, r *http.Request, in In) {
		unknown := ledgerStep{status: http.StatusRequestTimeout, header: map[string]string{"Content-Type": "application/json"},
			body: []byte(`{"error": "the outcome is unknown: send the request again, with the same key"}`)}
		l.serve(w, r, unknown, func(ctx context.Context, operation, fence string) (ledgerStep, error) {
			return l.begin(ctx, kind, operation, fence, in)
		})
	}
}

// Outcome answers the gateway's question about a request, for all kinds of work. If the work was
// begun, and may be repeated, Outcome finishes it first.
func (l *Ledger) Outcome(w http.ResponseWriter, r *http.Request) {
	pending := ledgerStep{status: http.StatusOK, header: map[string]string{"Onced-Outcome": "pending", "Onced-Fence": r.Header.Get("Onced-Fence")}}
	l.serve(w, r, pending, func(ctx context.Context, operation, fence string) (ledgerStep, error) {
		ask := func(tx *sql.Tx) (ledgerStep, error) {
			return queryStep(ctx, tx, "onced_outcome($1, $2)", operation, fence)
		}
		step, err := l.transaction(ctx, ask)
		if err != nil || !step.work {
			return step, err
		}
		if _, err := l.finish(ctx, step); err != nil {
			return step, err
		}
		return l.transaction(ctx, ask)
	})
}

// ledgerKind is a Work without its type parameters.
type ledgerKind struct {
	name      string
	repeatFor sql.NullString // an interval, or NULL for never
	charges   bool           // it has a Charge
	// charge decodes the input, calls Charge if there is one, and returns the call of Book.
	charge func(context.Context, ledgerStep) (booking, error)
}

type booking func(*sql.Tx) (*Response, error)

func kindOf[In, Result any](name string, work Work[In, Result]) *ledgerKind {
	charge := func(ctx context.Context, step ledgerStep) (booking, error) {
		var in In
		var result Result
		err := json.Unmarshal([]byte(step.input), &in)
		if err == nil && work.Charge != nil {
			result, err = work.Charge(ctx, step.operation, in)
		}
		return func(tx *sql.Tx) (*Response, error) {
			var in In // decoded again, as an earlier call may have changed its copy
			if err := json.Unmarshal([]byte(step.input), &in); err != nil {
				return nil, err
			}
			return work.Book(ctx, tx, in, result)
		}, err
	}
	repeatFor := sql.NullString{String: fmt.Sprintf("%f seconds", work.RepeatFor.Seconds()), Valid: work.RepeatFor > 0}
	return &ledgerKind{name: name, repeatFor: repeatFor, charges: work.Charge != nil, charge: charge}
}

// ledgerStep is the type onced_step of ledger.sql: either work to do, or an answer to send.
type ledgerStep struct {
	work                   bool
	operation, kind, input string // if work is true
	status                 int    // with header and body, if it is false
	header                 map[string]string
	body                   []byte
}

// serve sends the answer that run returns. After an error or a panic it sends fallback. run gets two
// headers of the gateway: the operation identifies the request, and the fence numbers its attempt.
func (l *Ledger) serve(w http.ResponseWriter, r *http.Request, fallback ledgerStep, run func(ctx context.Context, operation, fence string) (ledgerStep, error)) {
	operation := r.Header.Get("Onced-Operation")
	step, err := func() (step ledgerStep, err error) {
		defer func() {
			if cause := recover(); cause != nil {
				err = fmt.Errorf("panic: %v\n%s", cause, debug.Stack())
			}
		}()
		// A card that is charged should be booked, also if the gateway has hung up.
		return run(context.WithoutCancel(r.Context()), operation, r.Header.Get("Onced-Fence"))
	}()
	if err != nil {
		cmp.Or(l.Logger, slog.Default()).Error("onced: the outcome is not known yet", "operation", operation, "err", err)
		step = fallback
	}
	for name, value := range step.header {
		w.Header().Set(name, value)
	}
	w.WriteHeader(step.status)
	_, _ = w.Write(step.body) // the client may have disconnected
}

// begin stores the row of a request, and then does the work unless the row has an answer for it.
// Work without a Charge is booked in the same transaction as the row.
func (l *Ledger) begin(ctx context.Context, kind *ledgerKind, operation, fence string, in any) (ledgerStep, error) {
	input, err := json.Marshal(in)
	if err != nil {
		return ledgerStep{}, fmt.Errorf("encode the input: %w", err)
	}
	transaction := l.transaction
	if !kind.charges {
		transaction = l.bookingTransaction
	}
	step, err := transaction(ctx, func(tx *sql.Tx) (ledgerStep, error) {
		step, err := queryStep(ctx, tx, "onced_begin($1, $2, $3, $4, $5::text::interval)", operation, fence, kind.name, string(input), kind.repeatFor)
		if err != nil || !step.work || kind.charges {
			return step, err
		}
		book, err := kind.charge(ctx, step) // it only decodes the input
		if err != nil {
			return step, err
		}
		return bookOnce(ctx, tx, step.operation, book)
	})
	if err != nil || !step.work {
		return step, err
	}
	return l.finish(ctx, step)
}

// finish charges and books work whose row is committed as begun. It holds no connection during the
// charge.
func (l *Ledger) finish(ctx context.Context, step ledgerStep) (ledgerStep, error) {
	kind, ok := l.kinds.Load(step.kind)
	if !ok {
		return step, fmt.Errorf("this instance has no work named %q: add it with AddWork", step.kind)
	}
	book, err := kind.(*ledgerKind).charge(ctx, step)
	if err != nil {
		return step, fmt.Errorf("charge: %w", err)
	}
	return l.bookingTransaction(ctx, func(tx *sql.Tx) (ledgerStep, error) { return bookOnce(ctx, tx, step.operation, book) })
}

// bookOnce calls Book and stores its answer, unless another attempt has. It returns the stored one.
func bookOnce(ctx context.Context, tx *sql.Tx, operation string, book booking) (ledgerStep, error) {
	step, err := queryStep(ctx, tx, "onced_finish($1)", operation)
	if err != nil || !step.work {
		return step, err
	}
	answer, err := book(tx)
	if err != nil {
		return step, fmt.Errorf("book: %w", err)
	}
	if answer == nil {
		return step, errors.New("book: there is neither a response nor an error")
	}
	header := map[string]string{}
	for name, values := range answer.Header {
		header[name] = strings.Join(values, ", ")
	}
	encoded, _ := json.Marshal(header) // strings can always be encoded
	return queryStep(ctx, tx, "onced_answer($1, $2, $3, $4)", operation, answer.Status, string(encoded), answer.Body)
}

// bookingTransaction tries a transaction up to 5 times while it ends in a serialization failure or a
// deadlock. The card is charged by then, and without RepeatFor no later call would book it.
func (l *Ledger) bookingTransaction(ctx context.Context, run func(*sql.Tx) (ledgerStep, error)) (ledgerStep, error) {
	for left := 4; ; left-- {
		step, err := l.transaction(ctx, run)
		var failure interface{ SQLState() string }
		conflict := errors.As(err, &failure) && (failure.SQLState() == "40001" || failure.SQLState() == "40P01")
		if !conflict || left == 0 {
			return step, err
		}
	}
}

func (l *Ledger) transaction(ctx context.Context, run func(*sql.Tx) (ledgerStep, error)) (ledgerStep, error) {
	tx, err := l.DB.BeginTx(ctx, nil)
	if err != nil {
		return ledgerStep{}, err
	}
	defer tx.Rollback() // it does nothing after Commit
	step, err := run(tx)
	if err != nil {
		return step, err
	}
	return step, tx.Commit()
}

// queryStep calls a function of ledger.sql.
func queryStep(ctx context.Context, tx *sql.Tx, call string, args ...any) (s ledgerStep, err error) {
	const columns = "work, coalesce(operation, ''), coalesce(kind, ''), coalesce(input, ''), coalesce(status, 0), coalesce(headers, '{}'), body"
	var header []byte
	err = tx.QueryRowContext(ctx, "SELECT "+columns+" FROM "+call, args...).Scan(&s.work, &s.operation, &s.kind, &s.input, &s.status, &header, &s.body)
	if err != nil {
		return s, err
	}
	err = json.Unmarshal(header, &s.header)
	return s, err
}
