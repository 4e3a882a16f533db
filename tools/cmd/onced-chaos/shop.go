//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/chaos/shop"
)

// shopCommand tests the gateway with simulated shops: customers buy again and again while nodes,
// gateways and the service are killed, and none may pay twice. Package shop says how.
type shopCommand struct {
	Onced string        `placeholder:"FILE" help:"The onced to test. Default: it is built from the source in the working directory."`
	For   time.Duration `default:"30s" help:"How long customers buy. A shop stays open up to a minute longer if a kind of fault or response is still missing."`
	Only  []string      `default:"impatient,oauth-defaults,oauth-settled" enum:"impatient,oauth-defaults,oauth-settled" placeholder:"SHOP" help:"The shops, which run at the same time. Default: ${default}."`
	Flags []string      `placeholder:"FLAG" sep:"none" help:"A further flag for the gateways; may be given several times. With --flags=--same-then=warn, impatient customers pay twice."`
}

// Run prints what happened. A customer who has paid wrongly is an error.
func (c *shopCommand) Run(ctx context.Context, to streams) error {
	if c.For <= 0 {
		return errors.New("--for is more than 0s")
	}
	dir, err := os.MkdirTemp("", "onced-shop-")
	if err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	err = c.runAll(ctx, dir, to)
	if errors.Is(err, shop.ErrViolated) {
		return fmt.Errorf("%w: %w (the logs are in %s)", errInvalid, err, dir)
	}
	return errors.Join(err, os.RemoveAll(dir))
}

func (c *shopCommand) runAll(ctx context.Context, dir string, to streams) (err error) {
	if c.Onced == "" {
		if c.Onced, err = buildOnced(ctx, dir, "", to.progress); err != nil {
			return err
		}
	}
	fmt.Fprintf(to.progress, "customers buy for %v: %s\n", c.For, strings.Join(c.Only, ", "))
	reports, errs := make([]bytes.Buffer, len(c.Only)), make([]error, len(c.Only))
	var all sync.WaitGroup
	for i, name := range c.Only {
		all.Go(func() {
			if err := c.runOne(ctx, name, filepath.Join(dir, name), &reports[i]); err != nil {
				errs[i] = fmt.Errorf("%s: %w", name, err)
			}
		})
	}
	all.Wait()
	for i := range reports {
		fmt.Fprintln(to.out, &reports[i])
	}
	return errors.Join(errs...)
}

func (c *shopCommand) runOne(ctx context.Context, name, dir string, out io.Writer) error {
	self, err := os.Executable()
	if err = errors.Join(err, os.Mkdir(dir, 0o700)); err != nil {
		return err
	}
	opts := clusterOptions{Loopback: true, RaftProfile: "lan"}
	var verdict error // kept apart from err, to which withCluster would add the nodes' logs
	err = opts.withCluster(ctx, c.Onced, "", nil, streams{progress: io.Discard}, func(ctx context.Context, cluster *fault.Cluster) error {
		err := shop.Run(ctx, shop.Config{Name: name, Cluster: cluster, Dir: dir, Service: []string{self, "shop-service"}, Flags: c.Flags, Length: c.For}, out)
		if errors.Is(err, shop.ErrViolated) {
			verdict, err = err, nil
		}
		return err
	})
	return errors.Join(verdict, err)
}

// shopServiceCommand is the service behind the gateways. shopCommand starts it from this same
// program, as a process of its own that it can kill.
type shopServiceCommand struct {
	Shop    string `arg:""`
	Addr    string `arg:""`
	Backend string `arg:""`
}

// Run serves until the process dies.
func (c *shopServiceCommand) Run() error { return shop.Serve(c.Shop, c.Addr, c.Backend) }
