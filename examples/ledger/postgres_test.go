package main

import (
	"bufio"
	"crypto/rand"
	"database/sql"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/needs"
	"github.com/onced/onced/internal/tests/proof"
)

// All tests share one PostgreSQL, which the first one starts. Each has a schema of its own.
var postgres struct {
	once           sync.Once
	err            error
	addr, password string
	stop           func()
}

// scratch is a directory for what several tests share.
var scratch string

func TestMain(m *testing.M) {
	var err error
	if scratch, err = os.MkdirTemp("", "ledger"); err != nil {
		panic(err)
	}
	defer os.RemoveAll(scratch)
	m.Run()
	if postgres.stop != nil {
		postgres.stop()
	}
}

// database is a schema with the ledger.
type database struct {
	*sql.DB
	t      *testing.T
	schema string
}

// newDatabase creates a schema with the ledger, and runs further statements in it.
func newDatabase(t *testing.T, statements ...string) *database {
	t.Helper()
	d := newSchema(t)
	for _, s := range append([]string{client.LedgerSQL}, statements...) {
		d.exec(s)
	}
	return d
}

func newSchema(t *testing.T) *database {
	t.Helper()
	if testing.Short() {
		t.Skip("this test starts PostgreSQL: scripts/test ledger runs it")
	}
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb") // Debian does not put it on the PATH
	if onPath, err := exec.LookPath("initdb"); err == nil {
		found = append(found, onPath)
	}
	if len(found) == 0 {
		needs.Unmet(t, "this test needs PostgreSQL, which scripts/test ledger installs")
	}
	postgres.once.Do(func() { postgres.err = startPostgres(found[len(found)-1]) })
	if postgres.err != nil {
		t.Fatal(postgres.err)
	}
	d := &database{t: t, schema: "s" + strings.ToLower(rand.Text())}
	var err error
	if d.DB, err = sql.Open("pgx", d.url(postgres.addr)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.Close() })
	d.exec("CREATE SCHEMA " + d.schema)
	return d
}

func startPostgres(initdb string) error {
	initdb, err := filepath.EvalSymlinks(initdb)
	if err != nil {
		return err
	}
	addrs, err := loopback.Free(1)
	if err != nil {
		return err
	}
	postgres.addr, postgres.password = addrs[0], rand.Text()
	parent := os.TempDir()
	if os.Geteuid() == 0 {
		parent = "/tmp" // PostgreSQL then runs as another user, who may be unable to enter TMPDIR
	}
	dir, err := os.MkdirTemp(parent, "postgres")
	if err != nil {
		return err
	}
	postgres.stop = func() { os.RemoveAll(dir) }
	password, log := filepath.Join(dir, "password"), filepath.Join(dir, "log")
	err = os.WriteFile(password, []byte(postgres.password), 0o644) // the directory is private
	user := &syscall.SysProcAttr{}
	if os.Geteuid() == 0 { // PostgreSQL refuses to run as root
		const nobody = 65534
		user.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
		err = errors.Join(err, os.Chown(dir, nobody, nobody))
	}
	if err != nil {
		return err
	}
	run := func(name string, args ...string) error {
		cmd := exec.Command(filepath.Join(filepath.Dir(initdb), name), append(args, "-D", filepath.Join(dir, "data"))...)
		cmd.Dir, cmd.SysProcAttr = dir, user
		if out, err := cmd.CombinedOutput(); err != nil {
			logged, _ := os.ReadFile(log)
			return fmt.Errorf("%s: %w\n%s%s", name, err, out, logged)
		}
		return nil
	}
	if err := run("initdb", "--no-sync", "--locale=C", "--encoding=UTF8", "--username=shop", "--auth=password", "--pwfile="+password); err != nil {
		return err
	}
	postgres.stop = func() {
		_ = run("pg_ctl", "stop", "--mode=immediate") // it fails if the start has failed
		os.RemoveAll(dir)
	}
	_, port, _ := net.SplitHostPort(postgres.addr)
	return run("pg_ctl", "start", "--log="+log, "-o", "-h 127.0.0.1 -p "+port+" -c unix_socket_directories= -c fsync=off -c max_connections=200")
}

// url returns the URL of the schema, by way of this address.
func (d *database) url(addr string) string {
	return fmt.Sprintf("postgresql://shop:%s@%s/postgres?sslmode=disable&options=-csearch_path%%3D%s", postgres.password, addr, d.schema)
}

func (d *database) exec(statement string, args ...any) {
	d.t.Helper()
	if _, err := d.Exec(statement, args...); err != nil {
		d.t.Fatalf("%.80s: %v", statement, err)
	}
}

// querier is a database or a transaction.
type querier interface {
	QueryRow(query string, args ...any) *sql.Row
}

// result returns the one value of a query as text, or its error.
func result(q querier, query string, args ...any) string {
	var value sql.NullString
	if err := q.QueryRow(query, args...).Scan(&value); err != nil {
		return err.Error()
	}
	return value.String
}

// wants checks the one value of a query.
func (d *database) wants(want, query string, args ...any) {
	d.t.Helper()
	if got := result(d, query, args...); got != want {
		d.t.Errorf("%s %v: got %q, want %q", query, args, got, want)
	}
}

// reportSteps has PostgreSQL send a notice for each step of the ledger, before it is committed.
const reportSteps = `
	CREATE FUNCTION report() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
		RAISE NOTICE 'step % %', NEW.state, NEW.operation;
		RETURN NULL;
	END $$;
	CREATE TRIGGER report AFTER INSERT OR UPDATE ON onced_ledger
	FOR EACH ROW WHEN (NEW.state <> 'done' OR NEW.status IS NOT NULL) EXECUTE FUNCTION report()`

var reportedStep = regexp.MustCompile("\x00Mstep (\\w+) ([^\x00]+)\x00")

// databaseRelay is a proxy between a shop and PostgreSQL. It takes the notices of reportSteps out,
// and holds the rest of the response while the proof kills a process. So the shop cannot commit first.
type databaseRelay struct {
	addr  string
	mu    sync.Mutex
	conns []net.Conn
}

func newDatabaseRelay(t *testing.T, p *proof.Proof) *databaseRelay {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &databaseRelay{addr: listener.Addr().String()}
	t.Cleanup(func() {
		listener.Close()
		r.Kill()
	})
	go func() {
		for {
			shop, err := listener.Accept()
			if err != nil {
				return
			}
			go r.serve(shop, p)
		}
	}()
	return r
}

func (r *databaseRelay) serve(shop net.Conn, p *proof.Proof) {
	defer shop.Close()
	server, err := net.Dial("tcp", postgres.addr)
	if err != nil {
		return
	}
	r.mu.Lock()
	r.conns = append(r.conns, shop, server)
	r.mu.Unlock()
	go func() {
		_, _ = io.Copy(server, shop) // until either is closed
		server.Close()
	}()
	// A message has one byte for its type, and then its length in four, which count too.
	for from, to := bufio.NewReader(server), bufio.NewWriter(shop); ; {
		head, err := from.Peek(5)
		if err != nil {
			return
		}
		message := make([]byte, 1+binary.BigEndian.Uint32(head[1:]))
		if _, err := io.ReadFull(from, message); err != nil {
			return
		}
		if step := reportedStep.FindSubmatch(message); step != nil {
			p.Before(string(step[1]), string(step[2]))
		} else {
			_, _ = to.Write(message) // Flush returns the error
		}
		if from.Buffered() == 0 && to.Flush() != nil {
			return
		}
	}
}

// Kill cuts all connections, which is what a shop sees when its database crashes.
func (r *databaseRelay) Kill() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.conns {
		c.Close()
	}
	r.conns = nil
}

// Start has nothing to do, since new connections are still accepted.
func (r *databaseRelay) Start() error { return nil }
