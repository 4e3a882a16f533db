package client

import (
	"context"
	"database/sql"
	_ "embed" // for LedgerSQL
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"
)

// This file has the ledger's API. ledger_call.go serves a request, and ledger.sql makes the decisions.

// LedgerSQL creates the table and the functions of a [Ledger] in PostgreSQL. It holds all the rules,
// and explains them. Run it with your migrations, and again after each upgrade of this package.
//
//go:embed ledger.sql
var LedgerSQL string

// Ledger makes a service behind a gateway do its work exactly once, also if it crashes. It keeps a
// row for each request in the service's own PostgreSQL, and never talks to the cluster. Add work
// with [AddWork], and serve [Ledger.Outcome] at the path of the gateway's setting settle.
//
// It books with database/sql. For GORM, pgx or another library, use [TxLedger]. It needs the
// gateway's headers, so it does not work behind [Middleware].
type Ledger struct {
	// DB is the service's pool. The ledger takes its own connections from it.
	DB *sql.DB
	// Logger gets the errors that clients see as 408. Default: slog.Default().
	Logger *slog.Logger

	kinds sync.Map // of work, by name: *ledgerKind
}

// Work is a kind of work, such as a charge or a refund. In is what a request asks for. It is stored
// as JSON, and Charge and Book get it from there. They may run long after the request, from
// [Ledger.Outcome]. So put everything they need into In, also the user. An input that JSON would
// change, such as one with an unexported field that is set, is refused before the charge. To leave a
// field out, tag it json:"-".
//
// An error or a panic of either gets 408, and the gateway runs an outcome check. A
// charge that the provider refuses is no error: return it as a Result, and have Book respond with 402.
type Work[In, Result any] struct {
	// Charge does the part outside the database. operation is the id of the request. Charge may be
	// called again with it, also concurrently, so pass it on as the idempotency key. Set a time limit:
	// a client that disconnects does not cancel ctx. Without Charge, the work is one transaction.
	Charge func(ctx context.Context, operation string, in In) (Result, error)
	// Book writes to the database, through tx alone, and returns the response. Both are committed
	// together, once. The status must be final: below 500, and not 307, 308, 401, 408, 421, 425 or 429.
	// After a serialization failure or a deadlock, Book runs again in a new transaction.
	//
	// Book must not end tx. To undo a statement, or to go on after one has failed, use a savepoint.
	Book func(ctx context.Context, tx *sql.Tx, in In, result Result) (*Response, error)
	// RepeatFor is how long Charge may be repeated: less than the payment provider keeps its idempotency
	// keys. With 0 it is never repeated, and a crash needs manual resolution.
	RepeatFor time.Duration
}

// IsFirstCharge reports whether the call of Charge that got ctx is the first for its operation. Only
// then does a provider's "no such card" prove that nothing was charged: a repeat gets that error too
// if a deployment has changed the provider's account, although the first call charged the card.
func IsFirstCharge(ctx context.Context) bool { return ctx.Value(firstCharge{}) == true }

type firstCharge struct{}

// AddWork adds a kind of work to a ledger, and returns the function that responds to its requests.
// Call that function outside any transaction, and once for a request: a second call panics, unless it
// repeats one that responded with 408. The name is stored with each row, so keep it. AddWork panics if
// the name is taken, or the work is not valid.
func AddWork[In, Result any](l *Ledger, name string, work Work[In, Result]) func(http.ResponseWriter, *http.Request, In) {
	return addWork(&l.kinds, l.newCall, name, TxWork[*sql.Tx, In, Result](work))
}

// Outcome responds to the gateway's outcome check, for all kinds of work. If the work was begun, and
// may be repeated, Outcome finishes it first.
func (l *Ledger) Outcome(w http.ResponseWriter, r *http.Request) { l.newCall(r).serveOutcome(w) }

func (l *Ledger) newCall(r *http.Request) *ledgerCall[*sql.Tx] {
	return newLedgerCall(&l.kinds, sqlAdapter{l.DB}, l.Logger, r)
}

// TxLedger is a [Ledger] that books in the transactions of another library: Tx is *gorm.DB or pgx.Tx,
// for example. Add work with [AddTxWork]. examples/ledger has adapters for these two.
type TxLedger[Tx any] struct {
	// Adapter connects the ledger to the library.
	Adapter LedgerAdapter[Tx]
	// Logger gets the errors that clients see as 408. Default: slog.Default().
	Logger *slog.Logger

	kinds sync.Map // of work, by name: *ledgerKind
}

// TxWork is the [Work] of a [TxLedger]. It differs only in the type of Book's transaction.
type TxWork[Tx, In, Result any] struct {
	Charge    func(ctx context.Context, operation string, in In) (Result, error)
	Book      func(ctx context.Context, tx Tx, in In, result Result) (*Response, error)
	RepeatFor time.Duration
}

// AddTxWork is [AddWork] for a [TxLedger].
func AddTxWork[Tx, In, Result any](l *TxLedger[Tx], name string, work TxWork[Tx, In, Result]) func(http.ResponseWriter, *http.Request, In) {
	return addWork(&l.kinds, l.newCall, name, work)
}

// Outcome is [Ledger.Outcome] for a TxLedger.
func (l *TxLedger[Tx]) Outcome(w http.ResponseWriter, r *http.Request) { l.newCall(r).serveOutcome(w) }

func (l *TxLedger[Tx]) newCall(r *http.Request) *ledgerCall[Tx] {
	return newLedgerCall(&l.kinds, l.Adapter, l.Logger, r)
}

// LedgerAdapter gives a [TxLedger] the transactions of a database library. It is used concurrently.
type LedgerAdapter[Tx any] interface {
	// Transaction calls run in a new transaction. It commits if run returns nil, and rolls back after an
	// error or a panic. It returns the error of run or of the commit.
	//
	// Inside another transaction it must fail, without calling run. A savepoint is not enough: a
	// crash would erase the row of a card that was charged.
	Transaction(ctx context.Context, run func(tx Tx) error) error
	// QueryRow runs a query with the placeholders $1, $2, … in tx.
	QueryRow(ctx context.Context, tx Tx, query string, args ...any) LedgerRow
	// SQLState returns the code of the PostgreSQL error that err wraps, such as "40001", or "".
	SQLState(err error) string
}

// LedgerRow is the one row that a query returns, such as a *sql.Row or a pgx.Row.
type LedgerRow interface {
	Scan(dest ...any) error
}

type sqlAdapter struct{ db *sql.DB }

func (a sqlAdapter) Transaction(ctx context.Context, run func(*sql.Tx) error) error {
	tx, err := a.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() // it does nothing after Commit
	if err := run(tx); err != nil {
		return err
	}
	return tx.Commit()
}

func (sqlAdapter) QueryRow(ctx context.Context, tx *sql.Tx, query string, args ...any) LedgerRow {
	return tx.QueryRowContext(ctx, query, args...)
}

func (sqlAdapter) SQLState(err error) string {
	var failure interface{ SQLState() string } // pgx and lib/pq have this method
	if errors.As(err, &failure) {
		return failure.SQLState()
	}
	return ""
}

func addWork[Tx, In, Result any](kinds *sync.Map, newCall func(*http.Request) *ledgerCall[Tx], name string, work TxWork[Tx, In, Result]) func(http.ResponseWriter, *http.Request, In) {
	if work.Book == nil || work.RepeatFor < 0 || work.RepeatFor > 0 && work.Charge == nil {
		panic(fmt.Sprintf("onced: work %q needs Book. If RepeatFor is set, it must be positive, and Charge is required too", name))
	}
	kind := kindOf(name, work)
	if _, taken := kinds.LoadOrStore(name, kind); taken {
		panic(fmt.Sprintf("onced: the ledger has work named %q already", name))
	}
	var warnOnce sync.Once
	return func(w http.ResponseWriter, r *http.Request, in In) {
		call := newCall(r)
		input, err := recovered(func() (storedInput, error) { return encodeInput(in) })
		if input.warning != "" {
			warnOnce.Do(func() { call.log.Warn("onced: "+input.warning, "work", name) })
		}
		allowRepeat, ok := admitCall(r, name+" "+input.json)
		if !ok {
			panic(fmt.Sprintf("onced: work %q is the second call of the ledger in one request, and would count as a retry of the first: put all of the request's work into one input", name))
		}
		if call.serveRequest(w, kind, input.json, err) == http.StatusRequestTimeout {
			allowRepeat()
		}
	}
}
