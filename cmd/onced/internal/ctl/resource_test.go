package ctl

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/internal/tests/inprocess"
)

// BenchmarkExport compares `onced resource list` with the time that the node needs for the same pages.
func BenchmarkExport(b *testing.B) {
	const user = `{"name":"Zoë Müller","email":"zoe@example.com","address":{"street":"1 Main Street","city":"東京","zip":12345},"tags":["new","eu"]}`
	b.Run("small", func(b *testing.B) { benchmarkExport(b, 10_000, user) })
	b.Run("large", func(b *testing.B) { benchmarkExport(b, 300, "["+strings.Repeat(user+",", 700)+user+"]") })
}

func benchmarkExport(b *testing.B, count int, data string) {
	node := httptest.NewServer(api.New(api.Config{Cluster: inprocess.Start(b, inprocess.Configs(b, 1))[0]}))
	defer node.Close()
	at := resourceTarget{target: target{reach: reach{[]string{node.Listener.Addr().String()}, time.Minute}}}
	s := &console.Session{Ctx: b.Context(), Stdout: console.TextWriter{To: io.Discard}, Stderr: io.Discard}
	var callers sync.WaitGroup
	for caller := range 100 {
		callers.Go(func() {
			for i := range count / 100 {
				c := resourceCreateCmd{resourceTarget: at, Data: data}
				c.Key = fmt.Sprint(caller, "-", i)
				if err := c.Run(s); err != nil {
					b.Error(err)
				}
			}
		})
	}
	callers.Wait()
	var pages []string
	for query := (url.Values{"limit": {"1000"}}); len(pages) == 0 || query.Get("after") != ""; {
		pages = append(pages, node.URL+"/resources?"+query.Encode())
		page, err := at.page(s, query)
		if err != nil {
			b.Fatal(err)
		}
		query.Set("after", page.Next)
	}
	b.Run("node", func(b *testing.B) {
		for b.Loop() {
			for _, page := range pages {
				res, err := node.Client().Get(page)
				if err != nil {
					b.Fatal(err)
				}
				io.Copy(io.Discard, res.Body)
				res.Body.Close()
			}
		}
	})
	b.Run("node and command", func(b *testing.B) {
		for b.Loop() {
			if err := (&resourceListCmd{resourceTarget: at}).Run(s); err != nil {
				b.Fatal(err)
			}
		}
	})
}

// brokenOutput fails its nth write, and no other.
type brokenOutput struct{ n int }

func (o *brokenOutput) Write(p []byte) (int, error) {
	if o.n--; o.n == 0 {
		return 0, io.ErrClosedPipe
	}
	return len(p), nil
}

func TestAnExportFailsIfAnyWriteDoes(t *testing.T) {
	resource := `{"id":"a","data":"` + strings.Repeat("x", 40<<10) + `"}` // each gets its own write
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next := map[string]string{"": "a"}[r.FormValue("after")]
		fmt.Fprintf(w, `{"next":%q,"resources":[%s,%[2]s]}`, next, resource)
	}))
	defer node.Close()
	for n := 1; n <= 5; n++ {
		c := resourceListCmd{resourceTarget: resourceTarget{target: target{reach: reach{[]string{node.Listener.Addr().String()}, time.Minute}}}}
		err := c.Run(&console.Session{Ctx: t.Context(), Stdout: &brokenOutput{n}, Stderr: io.Discard})
		if errors.Is(err, io.ErrClosedPipe) != (n <= 4) {
			t.Errorf("if write %d of 4 fails, the error is %v", n, err)
		}
	}
}
