// Command onced-chaos tests whether onced keeps its promises when everything around it
// fails.
//
//   - failover kills, pauses and partitions the leader under POST /create while keys expire, and checks the history.
//   - client runs a user's program under those faults and lost responses, and checks its retries.
//   - run starts real onced processes under load, injects faults, and checks the history: the
//     record of every call and its response.
//   - check verifies the history of an earlier run again.
//   - selftest plants bugs in a history to show that the checker finds them.
//   - measure measures how a cluster behaves under a fault.
//   - shop simulates customers who retry their payments. None may pay twice.
//   - simulate runs whole clusters in one process and in simulated time.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/onced/onced/tools/internal/cli"
)

// Exit statuses. A run that could not be checked is inconclusive.
const (
	exitValid        = 0
	exitInvalid      = 1
	exitInconclusive = 2
)

func main() {
	// Survive SIGPIPE: this process must stop its cluster before it ends. A user's command would inherit signal.Ignore.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	err := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	if err != nil {
		fmt.Fprintln(os.Stderr, "onced-chaos:", err)
	}
	os.Exit(statusOf(err))
}

// errInvalid marks a proven violation.
var errInvalid = errors.New("INVALID")

func statusOf(err error) int {
	switch {
	case err == nil:
		return exitValid
	case errors.Is(err, errInvalid), errors.Is(err, errClientFailed):
		return exitInvalid
	}
	return exitInconclusive
}

// commands is the command line.
type commands struct {
	Failover failoverCommand `cmd:"" help:"Kill, pause and partition the leader of a new cluster under POST /create while keys expire, and check the history for linearizability. Takes half a minute, and needs neither root nor Linux."`
	Client   clientCommand   `cmd:"" help:"Test how your own program, in any language, retries POST /create when responses get lost and leaders fail. Needs neither root nor Linux."`
	Run      runCommand      `cmd:"" help:"Start a cluster, load it, break it, and check what its clients saw."`
	Check    checkCommand    `cmd:"" help:"Check the history of a run again."`
	Selftest selftestCommand `cmd:"" help:"Show that the checker sees one planted fault of each kind."`
	Measure  measureCommand  `cmd:"" help:"Take the figures of how a cluster comes through a fault."`
	Shop     shopCommand     `cmd:"" help:"Have customers retry, renew their tokens and cancel, while processes die and backups are restored. None may pay twice."`
	Simulate simulateCommand `cmd:"" help:"Run whole clusters in simulated time, on disks, links and clocks that fail by a seed."`

	ShopService shopServiceCommand `cmd:"" hidden:"" help:"The service of the shop."`
}

// run is main without the process: it writes results to stdout and progress to stderr. It
// returns errInvalid if something is proven wrong, and another error if that is unknown.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	err := cli.Run(ctx, &commands{}, args, streams{out: stdout, progress: stderr},
		kong.Name("onced-chaos"),
		kong.Description("Faults for a onced cluster, and the check of what its clients saw. Exit status: 0 valid, 1 INVALID, 2 inconclusive or not run."),
		kong.Writers(stdout, stderr),
	)
	if ctx.Err() != nil && statusOf(err) == exitInconclusive {
		return fmt.Errorf("interrupted: %w", err)
	}
	return err
}

// streams are the outputs of a command.
type streams struct {
	out      io.Writer // results
	progress io.Writer // what it is doing
}
