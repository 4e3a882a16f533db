package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/loopback"
)

// nodeStacks are the database libraries on which testdata/service.mjs runs.
var nodeStacks = []string{"node", "knex", "drizzle"}

// TestTheLedgerForNode runs the cases in testdata/ledger.test.mjs, which only Node's ledger has.
func TestTheLedgerForNode(t *testing.T) {
	t.Parallel()
	const booked = "CREATE TABLE booked (kind text UNIQUE)"
	current, old := newDatabase(t, booked), newSchema(t)
	old.exec(booked)
	command := node(t, "testdata/ledger.test.mjs")
	cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
	cmd.Env = append(os.Environ(), "DATABASE_URL="+current.url(postgres.addr), "EMPTY_DATABASE_URL="+old.url(postgres.addr))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestTxHasTheTypeOfItsORM(t *testing.T) {
	if testing.Short() {
		t.Skip("this test runs tsc: scripts/test ledger runs it")
	}
	t.Parallel()
	file := node(t, "testdata/types.mts")[1]
	err := execute("node", tsc, "--noEmit", "--strict", "--skipLibCheck", "--module", "node16", "--target", "es2022",
		"--types", "node", "--typeRoots", filepath.Join(scratch, "node_modules/@types"), file)
	if err != nil {
		t.Error(err)
	}
}

func TestTheReadmeForNodeShowsCodeThatIsTested(t *testing.T) {
	var tested string
	for _, file := range []string{"../express/shop.mjs", "../knex/shop.mjs", "../drizzle/shop.mjs", "testdata/ledger.test.mjs"} {
		tested += read(t, file)
	}
	for line := range strings.Lines(strings.Join(shown(t, "../../clients/node/README.md", "javascript"), "")) {
		if !strings.Contains(tested, strings.TrimSpace(line)) {
			t.Errorf("no example has %s", line)
		}
	}
}

func TestTheShopsForNodeTakeARefusalForAResult(t *testing.T) {
	t.Parallel()
	for _, dir := range []string{"express", "knex", "drizzle"} {
		t.Run(dir, func(t *testing.T) {
			t.Parallel()
			d, addrs := newDatabase(t, read(t, "../"+dir+"/schema.sql")), loopback.FreeFor(t, 2)
			if err := errors.Join(startPayments(t, addrs[1], addrs[1], "processor"), newShop(t, dir, addrs[0], d.url(postgres.addr), addrs[1]).Start()); err != nil {
				t.Fatal(err)
			}
			shop := &service{t: t, url: "http://" + addrs[0], token: newToken(), operation: "a"}
			shop.send("/charges", 5, orderWith("tok_unknown")).wants(402, "declined")
			shop.operation = "b"
			shop.send("/charges", 5, orderWith("tok_500")).wants(408, "unknown")
			d.exec("DELETE FROM onced_ledger")
			shop.send("/charges", 5, orderWith("tok_visa")).wants(408, "unknown") // a 400 for other parameters, after a charge
			shop.wantsA400AtARepeatToStayUnknown(d)
		})
	}
}
