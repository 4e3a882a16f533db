package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/onced/onced/internal/holder"
)

// This file checks the addresses of --addr: that each is ready, and that all belong to one cluster.

// pollEvery is the pause of commands that wait for a node.
const pollEvery = 100 * time.Millisecond

// awaitReady waits until every node of --addr is ready. It checks that they belong to the same
// cluster: otherwise a key would run once in each.
func (c *StatusCmd) awaitReady(ctx context.Context) error {
	var firstCluster string
	for _, addr := range c.Addr {
		last := errors.New("no response")
		for {
			err := c.at(addr, ProbeTimeout).call(ctx, http.MethodGet, "/readyz", nil, nil, nil)
			if err == nil {
				break
			}
			if ctx.Err() == nil {
				last = err
			}
			if errors.Is(ctx.Err(), context.Canceled) {
				return ctx.Err()
			}
			if refused, ok := errors.AsType[*problem](err); errors.Is(err, errPlainText) || errors.Is(err, errExposed) || (ok && refused.Status < http.StatusInternalServerError) {
				return fmt.Errorf("not waiting, because the error is permanent: %w", err)
			}
			if !holder.Sleep(ctx, pollEvery) {
				return c.notReady(addr, last)
			}
		}
		_, report, err := c.at(addr, c.Timeout).status(ctx)
		if err != nil {
			return err
		}
		firstCluster = cmp.Or(firstCluster, report.ClusterID)
		if report.ClusterID != firstCluster {
			return differentClusters(c.Addr[0], addr)
		}
	}
	return nil
}

// notReady returns the error for an address that --wait has waited for in vain.
func (c *StatusCmd) notReady(addr string, last error) error {
	if u, ok := errors.AsType[*unreachable](last); ok {
		last = u.cause // listing more nodes would not help
	}
	var rule string
	if len(c.Addr) > 1 {
		rule = " (with --wait, every address in --addr or ONCED_ADDR must be ready)"
	}
	return fmt.Errorf("%s is not ready after %v%s: %w", addr, c.Wait, rule, last)
}

func differentClusters(a, b string) error {
	return fmt.Errorf("%s and %s belong to different clusters, so the same key could run once in each: check that every node was first started with the same --peers", a, b)
}

// checkOneCluster asks all nodes of --addr at once, and returns an error if two name different clusters.
// A node that names none in time does not count. A client token may not ask, but other clusters refuse it.
func (t *target) checkOneCluster(ctx context.Context, timeout time.Duration) error {
	if len(t.Addr) < 2 {
		return nil
	}
	ids := make([]string, len(t.Addr))
	var asking sync.WaitGroup
	for i, addr := range t.Addr {
		asking.Go(func() {
			_, report, _ := t.at(addr, timeout).status(ctx)
			ids[i] = report.ClusterID
		})
	}
	asking.Wait()
	first := slices.Index(ids, cmp.Or(ids...))
	for i, id := range ids {
		if id != "" && id != ids[first] {
			return differentClusters(t.Addr[first], t.Addr[i])
		}
	}
	return nil
}
