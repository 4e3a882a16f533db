package main

import (
	"context"
	"errors"
	"net"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/proof"
)

// pythonStacks are the libraries that have an adapter, as testdata/stacks.py names them.
var pythonStacks = []string{"python", "asyncio", "django", "sqlalchemy", "async_sqlalchemy"}

// runPython runs a script on a database. The script must succeed.
func runPython(t *testing.T, d *database, script []string, env ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	command := append(python(t, "testdata"), script...)
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Env = append(append(cmd.Environ(), env...), "DATABASE_URL="+d.url(postgres.addr))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

func TestThePythonAdapters(t *testing.T) {
	t.Parallel()
	for _, stack := range pythonStacks {
		t.Run(stack, func(t *testing.T) {
			t.Parallel()
			d := newDatabase(t, "CREATE TABLE booked (kind text PRIMARY KEY)")
			runPython(t, d, []string{"testdata/adapter_test.py"}, "STACK="+stack)
		})
	}
}

func TestTheStripeRecipe(t *testing.T) {
	t.Parallel()
	runPython(t, newDatabase(t, read(t, "../fastapi/schema.sql")), []string{"../stripe/payments_test.py"})
}

// newORMShop creates the tables of a shop that books through an ORM, and returns the shop without starting it.
func newORMShop(t *testing.T, stack, addr, databaseAddr, providerAddr string, d *database) *proof.Program {
	_, port, _ := net.SplitHostPort(addr)
	command := uvicorn(t, "testdata:../fastapi", "sqlalchemy_shop:app", port)
	if stack == "django" {
		// A server with a single process, since the workers of gunicorn would survive a kill.
		command = append(uvicorn(t, "../django", "shop.wsgi:application", port), "--interface", "wsgi")
		runPython(t, d, []string{"../django/manage.py", "migrate"}, "JWT_SECRET="+jwtSecret)
	} else {
		d.exec(client.LedgerSQL + read(t, "../fastapi/schema.sql"))
	}
	shop := proof.NewProgram(t, "shop", addr, command...)
	shop.Env = []string{"STACK=" + stack, "DATABASE_URL=" + d.url(databaseAddr), "JWT_SECRET=" + jwtSecret, "PROCESSOR_ADDR=" + providerAddr}
	return shop
}

func TestEachOrderIsChargedAndBookedOnceThroughAPythonORM(t *testing.T) {
	t.Parallel()
	for stack, example := range map[string]string{"django": "django", "sqlalchemy": "fastapi", "async_sqlalchemy": "fastapi"} {
		t.Run(stack, func(t *testing.T) {
			t.Parallel()
			d := newSchema(t)
			p := proof.New(t, payments(t))
			relay := newDatabaseRelay(t, p)
			shop := newORMShop(t, stack, p.ShopAddr, relay.addr, p.ProcessorAddr, d)
			d.exec(reportSteps)
			p.Run(proof.Shop{Service: shop, Settings: "../" + example + "/gateway.yaml", Token: newToken, Database: relay, Rounds: 1})
			d.wants("0", "SELECT count(*) FROM onced_ledger WHERE state = 'begun'")
		})
	}
}

func TestThePythonShopsTellRefusalsFromUnknownOutcomes(t *testing.T) {
	t.Parallel()
	for _, stack := range []string{"django", "sqlalchemy"} { // the second has the charge of examples/fastapi
		t.Run(stack, func(t *testing.T) {
			t.Parallel()
			d, addrs := newSchema(t), loopback.FreeFor(t, 2)
			if err := errors.Join(startPayments(t, addrs[1], addrs[1], "processor"), newORMShop(t, stack, addrs[0], postgres.addr, addrs[1], d).Start()); err != nil {
				t.Fatal(err)
			}
			shop := &service{t: t, url: "http://" + addrs[0]}
			shop.send("/charges", 0, orderWith("tok_visa")).wants(401, "not valid")
			shop.token = shop.send("/token/bob", 0, "").body
			shop.send("/charges", 0, `{"order":"\u0000","amount":1,"card":"tok_visa"}`).wants(422, "order")
			shop.settleCheck(addrs[1])

			for card, status := range map[string]int{"tok_declined": 402, "tok_unknown": 402, "tok_500": 408} {
				shop.operation = card
				shop.send("/charges", 1, orderWith(card)).wants(status, "error")
			}
			shop.wantsA400AtARepeatToStayUnknown(d)
			// The provider has charged under this key, with other parameters. Its 400 is no refusal.
			shop.operation = "changed"
			shop.send("/charges", 1, orderWith("tok_fails")).wants(408, "unknown")
			d.exec(`UPDATE onced_ledger SET input = input::jsonb || '{"amount": 1}' WHERE operation = 'changed'`)
			shop.send("/charges/outcome", 1, "").wants(200, "", "Onced-Outcome: pending")
		})
	}
}

// The count includes the migration that applies the SQL, and the view for outcome checks.
func TestTheDjangoExampleHasFewLinesForTheLedger(t *testing.T) {
	files, _ := filepath.Glob("../django/shop/*.py")
	migration := "../django/shop/migrations/0002_ledger.py"
	concerned, marked := regexp.MustCompile(`(?i)ledger|onced|outcome|operation[,)]|transaction`), 0
	for _, file := range append(files, migration) {
		for line := range strings.Lines(read(t, file)) {
			switch {
			case strings.HasSuffix(line, "  # ledger\n"):
				marked++
			case concerned.MatchString(line), file == migration && line != "\n":
				t.Errorf("%s: this line is not marked: %s", file, line)
			}
		}
	}
	if marked == 0 || marked > 16 {
		t.Errorf("the example has %d lines for the ledger, and may have 16", marked)
	}
}
