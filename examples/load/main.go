// Command load runs load-balanced clients on a cluster, and is an example of package client. Each
// client creates a resource, sends the same key to a second node, compares the two responses, and
// deletes the resource. `scripts/cluster load` runs it on the local cluster.
package main

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/client"
)

// errDiffers means that two nodes gave different responses for one key.
var errDiffers = errors.New("the responses differ")

// order sends one new key to two nodes, and returns the nodes that responded. The library makes the
// key, chooses the nodes, and retries at another node if one fails.
func order(ctx context.Context, c *client.Client) (nodes []string, err error) {
	data := map[string]string{"item": "book"}
	first, err := c.CreateResource(ctx, data, client.CreateOptions{})
	if err != nil {
		return nil, err
	}
	retry, err := c.CreateResource(ctx, data, client.CreateOptions{Key: first.Key, AvoidNode: first.Node})
	if err != nil {
		return nil, err
	}
	if !retry.Replayed || !bytes.Equal(first.Body, retry.Body) {
		return nil, fmt.Errorf("%w for key %s: %s from %s, and %s from %s", errDiffers, first.Key, first.Body, first.Node, retry.Body, retry.Node)
	}
	return []string{first.Node, retry.Node}, c.DeleteResource(ctx, first.ID)
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "load:", err)
		os.Exit(1)
	}
}

func run() error {
	nodes := flag.String("nodes", "127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003", "the nodes' addresses")
	length := flag.Duration("for", 30*time.Second, "how long to run, up to 24h")
	clients := flag.Int("clients", 8, "how many clients run at the same time, up to 1000")
	ca := flag.String("ca", "", "file with the CA certificate of a cluster with TLS")
	token := flag.String("token-file", "", "file with an access token")
	flag.Parse()
	switch {
	case flag.NArg() > 0:
		return fmt.Errorf("%q is no flag: use, for example, --for 10s", flag.Arg(0))
	case *length <= 0 || *length > 24*time.Hour:
		return fmt.Errorf("--for is %v: give a time up to 24h, such as 10s", *length)
	case *clients < 1 || *clients > 1000:
		return fmt.Errorf("--clients is %d: give a number from 1 to 1000", *clients)
	}
	cfg := client.Config{Nodes: strings.Split(*nodes, ","), TokenFile: *token, Timeout: 10 * time.Second}
	if *ca != "" {
		pem, err := os.ReadFile(*ca)
		if cfg.RootCAs = x509.NewCertPool(); !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return errors.Join(fmt.Errorf("--ca %s has no certificate: use the output of `onced cert ca`", *ca), err)
		}
	}
	c, err := client.New(cfg)
	if err != nil {
		return err
	}

	running, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	running, cancel := context.WithTimeout(running, *length)
	defer cancel()
	context.AfterFunc(running, stop) // a second Ctrl-C ends the program at once

	report := newReport(cfg.Nodes)
	var all sync.WaitGroup
	for i := range *clients {
		all.Go(func() {
			for running.Err() == nil {
				report.begin(i)
				responded, err := order(context.Background(), c) // an order in flight is finished, even after Ctrl-C
				report.end(i, responded, err)
			}
		})
	}
	report.printEachSecond(running)
	all.Wait()
	return report.verdict()
}
