package gateway

import (
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

func startLogged(t *testing.T, tune func(*Config)) (*rig, *lockedBuffer) {
	log := new(lockedBuffer)
	return startRig(t, 1, func(c *Config) { c.Log = slog.New(slog.NewTextHandler(log, nil)); tune(c) }), log
}

func TestCustomersWithOneKeyAreToldApartFromRetries(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startAccounts(t)
		g, log := startLogged(t, func(c *Config) {
			c.Upstreams, c.Default.Namespace = []*url.URL{service.url}, "authorization"
			c.Routes = []Route{{Path: "/charges", Settings: payment}, {Path: "/plans", Preset: config.PresetPayment, RenewedToken: "run"}}
		})
		subscribe := func(path string, customer int) *reply {
			return g.send(0, post(path, "subscribe-pro-2026-12-28"+path, "x", "Authorization", fmt.Sprintf("Bearer customer%d.1", customer)))
		}
		subscribe("/charges", 0).wants(201)
		for customer := 1; customer <= refusalsBegin; customer++ {
			subscribe("/charges", customer).wantsProblem(409, "credential-changed")
			subscribe("/plans", customer).wants(201).first()
		}
		eventually.True(t, "the problem", func() bool { return len(g.gateways[0].Problems()) == 1 })
		for _, text := range []string{g.gateways[0].Problems()[0].Text, log.String()} {
			if !strings.Contains(text, "set renewed-token: run") {
				t.Errorf("the advice is %s", text)
			}
		}
	})
}

func TestStrangersRaiseNoProblem(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g, _ := startLogged(t, func(c *Config) {
			c.Routes = []Route{{Path: "/charges", Settings: payment}, {Path: "/push", Preset: config.PresetWebhook, KeyField: "id"}}
		})
		for _, c := range []struct {
			call     call
			problems int
		}{
			{post("/charges", "", "x"), 0},
			{post("/push", "", "x"), 1}, // its senders have no credentials
			{post("/charges", "", "x", "Authorization", "Bearer t"), 2},
		} {
			for range refusalWindow {
				g.send(0, c.call).wantsProblem(400, "key-missing")
			}
			eventually.True(t, fmt.Sprint(c.problems, " problems"), func() bool { return len(g.gateways[0].Problems()) == c.problems })
		}
	})
}

func TestAFormatSuffixGetsThePaymentRoute(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g, log := startLogged(t, func(c *Config) {
			c.Routes = []Route{{Path: "/charges", Preset: config.PresetPayment, Settle: "/outcome"}}
		})
		g.send(0, post("/charges.pdf", "", "x")).wantsProblem(400, "key-missing")
		g.send(0, post("/charges.pdf", uuid, "x")).wants(200).first()
		g.send(0, post("/charges", uuid, "x")).wants(200).replay()
		g.send(0, post("/outcome.pdf", "k", "x")).wantsProblem(404, "not-found")
		g.send(0, post("/charges.refund", "", "x")).wants(200)
		if !strings.Contains(log.String(), "path=/charges.refund") {
			t.Errorf("the log is %s", log)
		}
	})
}

func TestLargeBodiesAreParsedFewAtATime(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g, _ := startLogged(t, func(c *Config) { c.MaxBuffered, c.Default = 1<<20, payment })
		parsed := make(chan struct{})
		go g.gateways[0].parsing.Do(1<<20, func() { <-parsed }) // another body takes the whole budget
		synctest.Wait()
		small, large := make(chan *reply, 1), make(chan *reply, 1)
		go func() { large <- g.send(0, post("/charges", "large", strings.Repeat(" ", 1<<18))) }()
		time.Sleep(time.Second)
		go func() { small <- g.send(0, post("/charges", "small", "{}")) }()
		time.Sleep(time.Second)
		if len(small) != 1 || len(large) != 0 {
			t.Errorf("%d small and %d large requests have a response, want only the small one", len(small), len(large))
		}
		close(parsed)
		(<-small).wants(200)
		(<-large).wants(200)
	})
}
