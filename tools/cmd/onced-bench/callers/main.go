// Command callers is the Go program that `onced-bench libraries` measures. Those beside it do the same
// in Node.js and Python: several callers share one client, and each creates one resource after another.
//
// The only argument is a job, as JSON. After a warm-up that is not counted, the program prints the number
// of calls, the seconds that they took, and its CPU seconds. It fails at the first wrong response.
package main

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/onced/onced/client"
)

var job struct {
	Nodes            []string
	CA, Token, Note  string
	Callers          int
	Warmup, Duration float64 // seconds
}

func main() {
	check(json.Unmarshal([]byte(os.Args[1]), &job))
	pem, err := os.ReadFile(job.CA)
	check(err)
	cfg := client.Config{Nodes: job.Nodes, Token: job.Token, RootCAs: x509.NewCertPool()}
	cfg.RootCAs.AppendCertsFromPEM(pem)
	c, err := client.New(cfg)
	check(err)

	createFor(c, job.Warmup)
	began, cpu := time.Now(), cpuSeconds()
	calls := createFor(c, job.Duration)
	fmt.Println(calls, time.Since(began).Seconds(), cpuSeconds()-cpu)
}

func createFor(c *client.Client, seconds float64) int64 {
	var calls atomic.Int64
	var callers sync.WaitGroup
	began, want := time.Now(), `{"note":"`+job.Note+`"}`
	for range job.Callers {
		callers.Go(func() {
			for ; time.Since(began).Seconds() < seconds; calls.Add(1) {
				created, err := c.CreateResource(context.Background(), map[string]string{"note": job.Note}, client.CreateOptions{})
				check(err)
				if string(created.Data) != want {
					log.Fatalf("wrong response: %s", created.Body)
				}
			}
		})
	}
	callers.Wait()
	return calls.Load()
}

func cpuSeconds() float64 {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
