package main

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/proof"
	"github.com/onced/onced/internal/tests/released"
)

// Each has the SQL of a release, and rows that it stored. rows.sh says how they were made.
const (
	released040 = "testdata/released/0.4.0/"
	released050 = "testdata/released/0.5.0/"
	released060 = "testdata/released/0.6.0/"
)

// An instance of an earlier release may apply its own SQL at any time, so the files come in any order.
func TestTheRowsOfEachReleaseKeepTheirMeaning(t *testing.T) {
	t.Parallel()
	sql040, sql050 := read(t, released040+"ledger.sql"), read(t, released050+"ledger.sql")
	for _, release := range []string{released040, released050, released060} {
		for _, files := range [][]string{{client.LedgerSQL}, {sql050, client.LedgerSQL}, {client.LedgerSQL, sql050}, {client.LedgerSQL, sql050, sql040, client.LedgerSQL}} {
			d := newSchema(t)
			d.exec(read(t, release+"ledger.sql"))
			d.exec(read(t, release+"rows.sql"))
			for _, file := range files {
				d.exec(file)
			}
			wantsReleasedRows(t, d)
			if release != released040 {
				wantsStep(t, d, `onced_outcome('accepted', '6', 'bb')`, `work {"amount":4200}`)
				wantsStep(t, d, `onced_begin('accepted', '7', 'charge', '{"amount":4200}', '23 hours', 'cc')`, tooLate)
			}
		}
	}
}

func TestATableWithoutFunctionsOfItsOwnGetsAWarning(t *testing.T) {
	t.Parallel()
	tenant, shared := newSchema(t), newSchema(t)
	tenant.exec("CREATE TABLE onced_ledger ()")
	config, err := pgconn.ParseConfig(shared.url(postgres.addr))
	if err != nil {
		t.Fatal(err)
	}
	var warnings string
	config.OnNotice = func(_ *pgconn.PgConn, notice *pgconn.Notice) { warnings += notice.Message }
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if err := conn.Exec(t.Context(), client.LedgerSQL).Close(); err != nil || !strings.Contains(warnings, tenant.schema) || strings.Contains(warnings, shared.schema) {
		t.Errorf("got %v and the warnings %q, want one about %s", err, warnings, tenant.schema)
	}
}

func wantsReleasedRows(t *testing.T, d *database) {
	request := func(operation string, fence int, input string) string {
		return fmt.Sprintf(`onced_begin('%s', '%d', 'charge', '%s', '23 hours', 'aa')`, operation, fence, input)
	}
	for _, s := range [][2]string{
		{`onced_outcome('done', '5', 'aa')`, `"Location": "/7", "Onced-Fence": "5", "Onced-Outcome": "201"} \000\377`},
		{`onced_outcome('done', '6', 'aa')`, `"Onced-Outcome": "422"`},
		{request("done", 7, `{"order":"7", "amount":4200}`), `201 {"Location": "/7"} \000\377`},
		{`onced_begin('done', '8', 'charge', '{"amount":1}', '23 hours', 'bb')`, "422 "},
		{`onced_outcome('begun', '5', 'aa')`, `work {"amount":4200}`},
		{request("begun", 6, `{"amount":4200}`), `work {"amount":4200}`},
		{`onced_outcome('unrepeated', '5', 'aa')`, pending},
		{request("refused", 5, "1"), tooLate},
		{request("refused", 6, "1"), "work 1"},
	} {
		wantsStep(t, d, s[0], s[1])
	}
	d.finish("begun")
}

// Requests queue behind the lock that the upgrade waits for, and fail after 5 seconds.
func TestTheUpgradeGivesUpBeforeRequestsDo(t *testing.T) {
	t.Parallel()
	d := newSchema(t)
	d.exec(read(t, released040+"ledger.sql"))
	dump := d.transaction(0)
	result(dump, "SELECT count(*) FROM onced_ledger")
	if _, err := d.Exec(client.LedgerSQL); err == nil || !strings.Contains(err.Error(), "apply this file again") {
		t.Errorf("got %v", err)
	}
	wantsStep(t, d, begin("op", 5), work)
}

// Shops of both releases share a database. Each order goes to one, and its outcome check and its
// retry to the other. Meanwhile the database gets today's SQL, then that of 0.4.0 and 0.5.0 again,
// as when an old instance that applies it restarts, and then today's.
func TestBothReleasesServeWhileTheSQLIsUpgraded(t *testing.T) {
	t.Parallel()
	released.Need(t)
	d := newSchema(t)
	d.exec(read(t, released040+"ledger.sql") + read(t, "schema.sql"))
	sources, err := released.V040.Sources()
	if err != nil {
		t.Fatal(err)
	}
	if read(t, sources+"/client/ledger.sql") != read(t, released040+"ledger.sql") {
		t.Fatal("the SQL in testdata is not that of the release")
	}
	oldShop := sources + "/../bin/ledger-shop"
	if err := execute("go", "build", "-C", sources+"/examples/ledger", "-o", oldShop); err != nil {
		t.Fatal(err)
	}
	addrs := loopback.FreeFor(t, 3)
	processor, urls := addrs[2], []string{"http://" + addrs[0], "http://" + addrs[1]}
	today, old := newShop(t, "ledger", addrs[0], d.url(postgres.addr), processor), proof.NewProgram(t, "shop of 0.4.0", addrs[1], oldShop)
	old.Env = append(today.Env[:len(today.Env):len(today.Env)], "PORT="+addrs[1][strings.LastIndex(addrs[1], ":")+1:])
	if err := errors.Join(startPayments(t, processor, processor, "processor"), today.Start(), old.Start()); err != nil {
		t.Fatal(err)
	}

	var orders, marked atomic.Int64
	var stop atomic.Bool
	var customers sync.WaitGroup
	defer customers.Wait()
	defer stop.Store(true)
	for range 4 {
		customers.Go(func() {
			for !stop.Load() && !t.Failed() {
				n := orders.Add(1)
				s := &service{t: t, url: urls[n%2], token: newToken(), operation: fmt.Sprint(n), fingerprint: "aa"}
				order := orderWith("tok_visa")
				if n%4 < 2 {
					s.send("/charges", 5, order).wants(201, "ch_")
				} else { // the other release finishes this one
					order = orderWith("tok_fails")
					s.send("/charges", 5, order).wants(408, "unknown")
				}
				s.url = urls[(n+1)%2]
				check := s.send("/charges/outcome", 5, "")
				check.wants(200, "ch_", "Onced-Outcome: 201")
				s.send("/charges", 6, order).wants(201, check.body)
				if check.header.Get("Onced-Ledger") != "" {
					marked.Add(1)
				}
			}
		})
	}
	await := func(what string, count *atomic.Int64) {
		goal := count.Load() + 20
		err := eventually.NoError(func() error {
			if count.Load() < goal && !t.Failed() {
				return fmt.Errorf("there are %d %s, want %d", count.Load(), what, goal)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	await("orders", &orders)
	for _, file := range []string{client.LedgerSQL, read(t, released040+"ledger.sql"), read(t, released050+"ledger.sql"), client.LedgerSQL} {
		_, err := d.Exec(file)
		for tries := 0; tries < 20 && err != nil && strings.Contains(err.Error(), "apply this file again"); tries++ {
			_, err = d.Exec(file) // a busy machine has stalled a request that holds a lock
		}
		if err != nil {
			t.Fatal(err)
		}
		await("marked responses", &marked)
	}
	stop.Store(true)
	customers.Wait()

	t.Logf("%d orders", orders.Load())
	d.wants(fmt.Sprint(orders.Load(), orders.Load()), "SELECT count(*) || ' ' || count(DISTINCT charge) FROM bookings")
	if charges := (&service{t: t}).chargesAt("http://" + processor + "/charges"); int64(len(charges)) != orders.Load() {
		t.Errorf("%d charges for %d orders", len(charges), orders.Load())
	}
}
