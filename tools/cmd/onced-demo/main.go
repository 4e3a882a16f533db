// Command onced-demo kills the leader of a cluster, or the shop's service, while customers place
// orders. It shows in the terminal and in the browser that nobody is charged twice.
// "scripts/cluster demo" builds and runs it.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/alecthomas/kong"
)

// options is the command line.
type options struct {
	For  time.Duration `default:"1h" help:"End by itself after this time."`
	Kill time.Duration `help:"Kill the leader after this time. Without it, press k."`
}

// drainTimeout bounds the wait for the last orders.
const drainTimeout = 10 * time.Second

var errCharged = errors.New("an order through onced was lost or charged twice")

func main() {
	var o options
	kong.Parse(&o, kong.Name("scripts/cluster demo"),
		kong.Description("Starts three nodes, a payment service and its customers. Kill the leader or the service, and see that nobody is charged twice. The exit status is 1 if an order through onced was lost or charged twice."))
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	context.AfterFunc(ctx, stop) // a second signal ends this process at once
	err := run(ctx, o)
	switch {
	case errors.Is(err, errCharged):
		fmt.Fprintln(os.Stderr, "onced-demo:", err)
		os.Exit(1)
	case err != nil && ctx.Err() == nil:
		fmt.Fprintln(os.Stderr, "onced-demo:", err)
		os.Exit(2)
	}
}

// run shows everything until the time is over, the user quits, or ctx ends.
func run(ctx context.Context, o options) (err error) {
	if o.For <= 0 || o.Kill < 0 || o.Kill >= o.For {
		return fmt.Errorf("--for %s --kill %s: the leader must be killed before the end", o.For, o.Kill)
	}
	fmt.Println("Starting three nodes, a payment service and its customers.")
	stage, err := startStage(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stage.remove()) }()

	d := newDemo(stage)
	page := d.servePage()
	defer page.Close()
	// This context outlives a signal, so that the last orders can finish and be counted.
	watching, stopWatching := context.WithCancel(context.WithoutCancel(ctx))
	defer stopWatching()
	for _, n := range d.nodes {
		go d.watch(watching, n)
	}
	closeShop := d.openShop(watching)
	screen, closeScreen := openScreen(d)
	d.showUntilEnd(ctx, o, screen)
	closeShop()
	verdict, err := d.audit(watching)
	closeScreen()
	fmt.Println(verdict)
	return err
}

// showUntilEnd refreshes the screen, and runs the action of each key that the user presses.
func (d *demo) showUntilEnd(ctx context.Context, o options, screen *screen) {
	refresh := time.NewTicker(updateInterval)
	defer refresh.Stop()
	end := time.After(o.For)
	var kill <-chan time.Time
	if o.Kill > 0 {
		kill = time.After(o.Kill)
	}
	for {
		screen.draw()
		select {
		case <-refresh.C:
		case <-kill:
			if d.do("kill") != nil { // an election may be under way
				kill = time.After(updateInterval)
			}
		case key, open := <-screen.keys:
			if !open || key == 'q' {
				return
			}
			_ = d.do(map[byte]string{'k': "kill", 'p': "pause", 's': "service", 'r': "restart"}[key]) // without a leader, k does nothing
		case <-end:
			return
		case <-ctx.Done():
			return
		}
	}
}
