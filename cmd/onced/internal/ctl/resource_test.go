package ctl

import (
	"fmt"
	"io"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/internal/tests/inprocess"
)

// BenchmarkExport compares `onced resource list` with the time that the node needs for the same page.
func BenchmarkExport(b *testing.B) {
	node := httptest.NewServer(api.New(api.Config{Cluster: inprocess.Start(b, inprocess.Configs(b, 1))[0]}))
	defer node.Close()
	at := resourceTarget{target: target{reach: reach{[]string{node.Listener.Addr().String()}, time.Minute}}}
	s := &console.Session{Ctx: b.Context(), Stdout: console.TextWriter{To: io.Discard}, Stderr: io.Discard}
	var callers sync.WaitGroup
	for caller := range 20 {
		callers.Go(func() {
			for i := range 50 {
				c := resourceCreateCmd{resourceTarget: at, Data: `{"name":"Zoë Müller","email":"zoe@example.com","address":{"street":"1 Main Street","zip":12345},"tags":["new","eu"]}`}
				c.Key = fmt.Sprint(caller, "-", i)
				if err := c.Run(s); err != nil {
					b.Error(err)
				}
			}
		})
	}
	callers.Wait()
	b.Run("node", func(b *testing.B) {
		for b.Loop() {
			res, err := node.Client().Get(node.URL + "/resources?limit=1000")
			if err != nil {
				b.Fatal(err)
			}
			io.Copy(io.Discard, res.Body)
			res.Body.Close()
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
