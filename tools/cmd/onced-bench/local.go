package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/tools/internal/product"
)

// clusterOptions describe the cluster that a command starts.
type clusterOptions struct {
	Onced    string   `help:"The onced binary; without it, onced beside this program, or else one built from ./cmd/onced." placeholder:"FILE"`
	Dir      string   `help:"Where the cluster's directory is made, and removed again; its disk is what is measured. Default: the system's place for temporary files." placeholder:"DIR"`
	ServeArg []string `sep:"none" help:"A further flag for every node, such as --serve-arg=--ttl=1m. Can be repeated." placeholder:"FLAG"`

	file *cert.File // the cluster's keys and certificates for TLS; nil for plain text
}

// checkTTL checks the value of --expiry.
func (o *clusterOptions) checkTTL(b *bounds, ttl time.Duration) {
	b.durationWithin("--expiry", ttl, time.Second, maxDuration)
	for _, arg := range o.ServeArg {
		if name, _, _ := strings.Cut(arg, "="); name == "--ttl" || name == "--gateway-ttl" {
			b.refuse("--expiry sets the nodes' TTL: remove --serve-arg=%s", arg)
		}
	}
}

// flagsWithTTL returns the nodes' flags. A ttl of 0 sets none.
func (o *clusterOptions) flagsWithTTL(ttl time.Duration) []string {
	if ttl == 0 {
		return o.ServeArg
	}
	return append(slices.Clip(o.ServeArg), "--ttl", ttl.String())
}

// localCommand drives a cluster that it starts itself. It fails if any request fails.
type localCommand struct {
	clusterOptions
	TLS    bool          `name:"tls" help:"Have nodes and clients speak TLS, and the clients show a token."`
	Expiry time.Duration `placeholder:"TTL" help:"Measure the steady state: creates while keys with this TTL expire as fast as they arrive, as a ratio to the same run without expiry. Needs --work new."`
	loadOptions
}

// Run starts the cluster, drives it, checks that it stops gracefully, and removes its
// files.
func (l *localCommand) Run(ctx context.Context, to streams) error {
	if err := l.check(); err != nil {
		return err
	}
	if l.Expiry != 0 {
		return l.runSteady(ctx, to)
	}
	if l.TLS {
		var err error
		if l.file, err = cert.New(time.Now()); err != nil {
			return err
		}
	}
	return l.withCluster(ctx, to, func(c *localCluster) error {
		b := newBench(l.loadOptions, c.addrs(), c.pids())
		b.dir = cmp.Or(l.Dir, os.TempDir())
		if l.TLS {
			token, err := c.createToken(ctx, "client")
			if err != nil {
				return err
			}
			b.file, b.token = c.file, token
		}
		failures, err := b.run(ctx, to)
		if err == nil && len(failures) > 0 {
			err = fmt.Errorf("operations failed: %s", formatFailures(failures))
		}
		return err
	})
}

// withCluster starts a cluster, calls use, and removes the cluster.
// A node that does not stop gracefully is an error.
func (o *clusterOptions) withCluster(ctx context.Context, to streams, use func(*localCluster) error) (err error) {
	dir, err := os.MkdirTemp(o.Dir, "onced-bench-")
	if err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	binary, err := o.binary(ctx, dir)
	if err != nil {
		return err
	}
	fmt.Fprintf(to.progress, "starting three nodes of %s in %s\n", binary, dir)
	c, err := startCluster(ctx, binary, dir, o.file, o.ServeArg)
	if err != nil {
		return fmt.Errorf("start cluster: %w", err)
	}
	return errors.Join(use(c), c.stop())
}

// binary returns the path of onced. If there is none it builds one into dir.
func (o *clusterOptions) binary(ctx context.Context, dir string) (string, error) {
	if o.Onced != "" {
		return filepath.Abs(o.Onced)
	}
	self, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("find this program: %w", err)
	}
	beside := filepath.Join(filepath.Dir(self), "onced")
	_, err = os.Stat(beside)
	if err == nil {
		return beside, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("find onced: %w", err)
	}
	built := filepath.Join(dir, "onced")
	return built, product.Build(ctx, built, "")
}
