// Command bursts starts thousands of calls at once, with 1,024 open files and the Go library's default
// configuration. Its arguments are the nodes. It fails if a call does, or if it cannot open a file.
package main

import (
	"context"
	"crypto/rand"
	"log"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/onced/onced/client"
)

func main() {
	check(syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 1024, Max: 1024}))
	ctx := context.Background()
	c, err := client.New(client.Config{Nodes: os.Args[1:]})
	check(err)
	first, err := c.CreateResource(ctx, "order", client.CreateOptions{})
	check(err)
	go func() {
		for range time.Tick(5 * time.Millisecond) {
			check(openFile())
		}
	}()

	// The long jobs run beside all bursts, and until their leases have been renewed.
	const longJobs, firstRenewal = 500, 10 * time.Second
	var begun, ended sync.WaitGroup
	begun.Add(longJobs)
	finish := make(chan struct{})
	ended.Go(func() {
		burst("long jobs", longJobs, func() error {
			return c.Do(ctx, rand.Text(), func(ctx context.Context, claim client.Claim) error {
				begun.Done()
				time.Sleep(firstRenewal)
				<-finish
				return awaitRenewal(ctx, c, claim)
			})
		})
	})
	begun.Wait()
	time.Sleep(firstRenewal - 500*time.Millisecond) // so that the bursts meet the renewals on a fast machine too

	burst("creates", 10_000, func() error {
		_, err := c.CreateResource(ctx, "order", client.CreateOptions{})
		return err
	})
	burst("gets", 10_000, func() error {
		_, err := c.GetResource(ctx, first.ID)
		return err
	})
	burst("short jobs", 2_000, func() error {
		return c.Do(ctx, rand.Text(), func(context.Context, client.Claim) error { return openFile() })
	})
	close(finish)
	ended.Wait()
}

// awaitRenewal fails if the claim is lost, as that ends ctx.
func awaitRenewal(ctx context.Context, c *client.Client, claim client.Claim) error {
	for ; ; time.Sleep(time.Second) {
		if record, err := c.Get(ctx, claim.Key, ""); err != nil || record.LeaseExpiresAt.After(claim.LeaseExpiresAt) {
			return err
		}
	}
}

func burst(what string, n int, call func() error) {
	began := time.Now()
	var all sync.WaitGroup
	for range n {
		all.Go(func() {
			if err := call(); err != nil {
				log.Fatalf("%s: %v", what, err)
			}
		})
	}
	all.Wait()
	log.Printf("%d %s took %v", n, what, time.Since(began).Round(time.Millisecond))
}

func openFile() error { return os.WriteFile(os.DevNull, nil, 0) }

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
