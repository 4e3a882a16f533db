package main

import (
	"log"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/ncruces/go-sqlite3"

	"github.com/onced/onced/internal/tests/proof"
)

// TestEachOrderIsChargedAndBookedOnceWhicheverProcessDies kills a gateway, a node, the service or the
// provider between every two steps of a charge, while other orders are in flight.
func TestEachOrderIsChargedAndBookedOnceWhicheverProcessDies(t *testing.T) {
	p := proof.New(t, os.Args[0])
	service := proof.NewProgram(t, "service", p.ShopAddr, os.Args[0])
	service.Env = []string{proof.ReportsTo + "=" + p.Reports, "PAYMENTS_ADDR=" + p.ShopAddr, "PROCESSOR_ADDR=" + p.ProcessorAddr,
		"PAYMENTS_DB=" + filepath.Join(t.TempDir(), "payments.db")}
	p.Run(proof.Shop{Service: service, Settings: "gateway.yaml", Token: func() string { return "a" }, Rounds: 3})
}

// TestMain can also run the service or the provider, as a separate process. Before each commit,
// the process reports it to the test, and waits for the response.
func TestMain(m *testing.M) {
	if at := os.Getenv(proof.ReportsTo); at != "" {
		sqlite3.AutoExtension(func(c *sqlite3.Conn) error {
			reportCommits(c, at)
			return nil
		})
		main()
		return
	}
	os.Exit(m.Run())
}

func reportCommits(c *sqlite3.Conn, at string) {
	var commit url.Values
	c.PreUpdateHook(func(row sqlite3.PreUpdateData) {
		if row.Table == "bookings" { // it is committed with done
			return
		}
		column := func(i int) string {
			value, err := row.New(i)
			if err != nil {
				log.Fatal(err)
			}
			return value.Text()
		}
		commit = url.Values{"operation": {column(1)}, "step": {"charge"}}
		if row.Count() > 4 { // the service's table, with the state
			commit.Set("step", column(3))
		}
	})
	c.CommitHook(func() bool {
		if commit != nil {
			if res, err := http.PostForm(at, commit); err == nil {
				res.Body.Close()
			}
			commit = nil
		}
		return true
	})
}
