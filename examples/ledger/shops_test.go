package main

import (
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/proof"
)

// shops have the command of each shop, by its directory.
var shops = map[string]func(t *testing.T, port string) []string{
	"fastapi": func(t *testing.T, port string) []string { return uvicorn(t, "../fastapi", "shop:app", port) },
	"express": func(t *testing.T, _ string) []string { return node(t, "../express/shop.mjs") },
	"knex":    func(t *testing.T, _ string) []string { return node(t, "../knex/shop.mjs") },
	"drizzle": func(t *testing.T, _ string) []string { return node(t, "../drizzle/shop.mjs") },
	"ledger":  func(t *testing.T, _ string) []string { return []string{goShop(t)} },
}

var jwtSecret = rand.Text() + rand.Text()

// newShop returns a shop without starting it.
func newShop(t *testing.T, dir, addr, databaseURL, providerAddr string) *proof.Program {
	_, port, _ := net.SplitHostPort(addr)
	shop := proof.NewProgram(t, "shop", addr, shops[dir](t, port)...)
	shop.Env = []string{"DATABASE_URL=" + databaseURL, "JWT_SECRET=" + jwtSecret, "PORT=" + port, "PROCESSOR_ADDR=" + providerAddr}
	return shop
}

// newToken returns another token of the same customer each time.
func newToken() string {
	claims := jwt.MapClaims{"sub": "ann", "jti": rand.Text(), "exp": time.Now().Add(time.Hour).Unix()}
	signed, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString([]byte(jwtSecret)) // any bytes are a valid key
	return signed
}

func TestEachOrderIsChargedAndBookedOnceWhicheverProcessDies(t *testing.T) {
	t.Parallel()
	for dir := range shops {
		t.Run(dir, func(t *testing.T) {
			t.Parallel()
			d := newDatabase(t, read(t, "../"+dir+"/schema.sql"), reportSteps)
			p := proof.New(t, payments(t))
			relay := newDatabaseRelay(t, p)
			shop := newShop(t, dir, p.ShopAddr, d.url(relay.addr), p.ProcessorAddr)
			p.Run(proof.Shop{Service: shop, Settings: "../" + dir + "/gateway.yaml", Token: newToken, Database: relay, Rounds: 1})
			d.wants("0", "SELECT count(*) FROM onced_ledger WHERE state = 'begun'")
		})
	}
}

func TestTheShopsPassSettleCheckAndRefuseWhatIsWrong(t *testing.T) {
	t.Parallel()
	t.Run("payments", func(t *testing.T) {
		if testing.Short() {
			t.Skip("this test waits for slow cards: scripts/test ledger runs it")
		}
		t.Parallel()
		addrs := loopback.FreeFor(t, 2)
		if err := errors.Join(startPayments(t, addrs[1], addrs[1], "processor"), startPayments(t, addrs[0], addrs[1])); err != nil {
			t.Fatal(err)
		}
		(&service{t: t, url: "http://" + addrs[0]}).settleCheck(addrs[1])
	})
	for dir := range shops {
		t.Run(dir, func(t *testing.T) {
			t.Parallel()
			d := newDatabase(t, read(t, "../"+dir+"/schema.sql"))
			addrs := loopback.FreeFor(t, 2)
			if err := errors.Join(startPayments(t, addrs[1], addrs[1], "processor"), newShop(t, dir, addrs[0], d.url(postgres.addr), addrs[1]).Start()); err != nil {
				t.Fatal(err)
			}
			shop := &service{t: t, url: "http://" + addrs[0]}
			shop.send("/charges", 0, orderWith("tok_visa")).wants(401, "not valid", "WWW-Authenticate: Bearer")
			shop.token = shop.send("/token/bob", 0, "").body
			for body, status := range map[string]int{
				orderWith("tok_declined"): 402, `{"order":"\u0000","amount":1,"card":"tok_visa"}`: 422, `{"order":"7","amount":2147483648,"card":"tok_visa"}`: 422,
			} {
				if r := shop.send("/charges", 0, body); r.status != status {
					t.Errorf("%s got %d %s, want %d", body, r.status, r.body, status)
				}
			}

			for _, path := range []string{"/charges/", "/Charges"} { // the gateway's route does not match them
				if r := shop.send(path, 0, orderWith("tok_visa")); r.status != 404 {
					t.Errorf("%s got %d %s, want 404", path, r.status, r.body)
				}
			}

			shop.settleCheck(addrs[1])
			// The check cannot see the bookings. Each must be the one that a response names.
			d.wants("true", `
				SELECT (SELECT array_agg(id ORDER BY id) FROM bookings) = array_agg(booking ORDER BY booking)
				FROM (SELECT (convert_from(body, 'UTF8')::json ->> 'booking')::integer FROM onced_ledger WHERE status = 201) answers (booking)`)
		})
	}
}

// startPayments starts the service of examples/payments, or with the argument "provider" that.
func startPayments(t *testing.T, addr, providerAddr string, args ...string) error {
	p, db := proof.NewProgram(t, "payments", addr, append([]string{payments(t)}, args...)...), filepath.Join(t.TempDir(), "db")
	p.Env = []string{proof.ReportsTo + "=nobody", "PAYMENTS_ADDR=" + addr, "PAYMENTS_DB=" + db, "PROCESSOR_ADDR=" + providerAddr, "PROCESSOR_DB=" + db}
	return p.Start()
}

// settleCheck runs onced settle check, which must pass.
//
// On a busy machine the check may hang up before the shop has begun. The shop then rightly says that
// nothing was done, and the check warns, since it cannot see the provider. This test can: had the
// card been charged, that charge would have no booking.
func (s *service) settleCheck(providerAddr string) {
	out, err := exec.Command(onced(s.t), "settle", "check", s.url+"/charges/outcome", "--path", "/charges", "--timeout", "60s", "--wait", "2m",
		"--header", "Authorization:Bearer "+s.token, "--header", "Content-Type:application/json",
		"--body", orderWith("tok_slow"), "--failing-body", orderWith("tok_fails")).CombinedOutput()
	s.t.Logf("onced settle check:\n%s", out)
	warns := strings.Count(string(out), "warning") > strings.Count(string(out), "warning: after a request's connection was closed")
	if err != nil || warns || !strings.Contains(string(out), "ok: for a request that did its work and then failed") || !strings.Contains(string(out), "ok: the service marks") {
		s.t.Fatalf("the check did not pass: %v", err)
	}
	if charged, booked := s.chargesAt("http://"+providerAddr+"/charges"), s.chargesAt(s.url+"/bookings"); len(charged) == 0 || !slices.Equal(charged, booked) {
		s.t.Errorf("charged are %s, and booked %s", charged, booked)
	}
}

// wantsA400AtARepeatToStayUnknown charges a card, and loses the response. The provider then rejects the
// repeat as invalid, before it looks at the key. A replayed 400, in contrast, is the first call's refusal.
func (s *service) wantsA400AtARepeatToStayUnknown(d *database) {
	s.operation = "rejected"
	s.send("/charges", 1, orderWith("tok_fails")).wants(408, "unknown")
	d.exec(`UPDATE onced_ledger SET input = input::jsonb || '{"amount": 0}' WHERE operation = 'rejected'`)
	s.send("/charges/outcome", 1, "").wants(200, "", "Onced-Outcome: pending")

	s.operation = "replayed"
	s.send("/charges", 1, orderWith("tok_unknown")).wants(402, "declined")
	d.exec(`UPDATE onced_ledger SET state = 'begun', status = NULL WHERE operation = 'replayed'`)
	s.send("/charges/outcome", 1, "").wants(200, "declined", "Onced-Outcome: 402")
}

// chargesAt returns the ids of the charges that a page lists, sorted.
func (s *service) chargesAt(url string) []string {
	r, _ := http.NewRequest(http.MethodGet, url, nil)
	r.Header.Set("Authorization", "Bearer "+s.token)
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		s.t.Fatal(err)
	}
	defer res.Body.Close()
	list, _ := io.ReadAll(res.Body) // a part of it would differ from the other list
	return slices.Sorted(slices.Values(regexp.MustCompile(`ch_\d+`).FindAllString(string(list), -1)))
}

func orderWith(card string) string { return `{"order":"7","amount":4200,"card":"` + card + `"}` }

func TestTheExamplesHaveFewLinesForSettle(t *testing.T) {
	for _, file := range []string{"../fastapi/shop.py", "../express/shop.mjs", "../knex/shop.mjs", "../drizzle/shop.mjs"} {
		marked := 0
		for line := range strings.Lines(read(t, file)) {
			switch {
			case strings.HasSuffix(line, " settle\n"):
				marked++
			case regexp.MustCompile(`(?i)ledger|outcome|operation[,)]`).MatchString(line) && !strings.Contains(line, "may run again"):
				t.Errorf("%s: this line is not marked: %s", file, line)
			}
		}
		if marked > 15 {
			t.Errorf("%s has %d lines for settle, and may have 15", file, marked)
		}
	}
}
