package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/onced/onced/cert"
	"github.com/onced/onced/tools/cmd/onced-bench/standings"
	"github.com/onced/onced/tools/internal/product"
)

// librariesCommand measures how many resources one process creates per second with each library.
// The programs are in the directory callers.
type librariesCommand struct {
	clusterOptions
	Libraries []string      `default:"go,node,python" enum:"go,node,python" help:"The libraries. They need go, node with npm, and python3."`
	Callers   []int         `default:"1,64" help:"Goroutines, promises or threads that share one client; one row for each number."`
	Than      string        `type:"existingdir" help:"Another checkout, whose libraries take turns with this one's at the same nodes." placeholder:"DIR"`
	Rounds    int           `default:"3" help:"Rounds, of which the table has the medians."`
	Duration  time.Duration `default:"2s" help:"Measured time of a turn."`
	Warmup    time.Duration `default:"8s" help:"Time before it, with load and without measurement. Node.js needs about 8s to reach its full speed."`
}

// callersJob is the argument of the programs in callers.
type callersJob struct {
	Nodes    []string `json:"nodes"`
	CA       string   `json:"ca"` // a file
	Token    string   `json:"token"`
	Note     string   `json:"note"` // the content of each resource
	Callers  int      `json:"callers"`
	Warmup   float64  `json:"warmup"`
	Duration float64  `json:"duration"`
}

func (l *librariesCommand) check() error {
	var b bounds
	b.within("--rounds", int64(l.Rounds), 1, maxRepeats)
	b.durationWithin("--duration", l.Duration, 100*time.Millisecond, maxDuration)
	b.durationWithin("--warmup", l.Warmup, 0, maxDuration)
	for _, callers := range l.Callers {
		b.within("--callers", int64(callers), 1, 1024)
	}
	return b.err()
}

func (l *librariesCommand) Run(ctx context.Context, to streams) error {
	if err := l.check(); err != nil {
		return err
	}
	root, err := product.Root(ctx)
	if err != nil {
		return err
	}
	checkouts, heading := []string{root}, "library\tcallers\tcalls/s\tCPU µs a call"
	if l.Than != "" {
		checkouts, heading = append(checkouts, l.Than), heading+"\tother: calls/s\tCPU µs a call\tratio of calls/s"
	}
	if l.file, err = cert.New(time.Now()); err != nil {
		return err
	}
	return l.withCluster(ctx, to, "", func(c *localCluster) error {
		dir, err := filepath.Abs(filepath.Dir(c.nodes[0].Log))
		if err != nil {
			return err
		}
		job := callersJob{Nodes: c.addrs(), CA: filepath.Join(dir, "ca.pem"), Note: strings.Repeat("x", 400), Warmup: l.Warmup.Seconds(), Duration: l.Duration.Seconds()}
		job.Token, err = c.createToken(ctx, "client")
		if err := errors.Join(err, os.WriteFile(job.CA, c.file.Trusted(), 0o600)); err != nil {
			return err
		}
		table := tabwriter.NewWriter(to.out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(table, heading)
		for _, name := range l.Libraries {
			fmt.Fprintln(to.progress, "measuring", name)
			programs := make([][]string, len(checkouts))
			for i, checkout := range checkouts {
				if programs[i], err = buildCallers(ctx, name, root, checkout, filepath.Join(dir, fmt.Sprint(name, i))); err != nil {
					return err
				}
			}
			for _, job.Callers = range l.Callers {
				if err := l.measureRow(ctx, table, name, programs, job); err != nil {
					return err
				}
			}
		}
		return table.Flush()
	})
}

// measureRow lets the programs take turns, and prints their medians. Each round begins with another.
func (l *librariesCommand) measureRow(ctx context.Context, table io.Writer, name string, programs [][]string, job callersJob) error {
	argument, err := json.Marshal(job)
	if err != nil {
		return err
	}
	rates, costs := make([][]float64, len(programs)), make([][]float64, len(programs))
	var ratios []float64
	for round := range l.Rounds {
		for turn := range programs {
			i := (round + turn) % len(programs)
			printed, err := outputOf(ctx, append(slices.Clip(programs[i]), string(argument))...)
			if err != nil {
				return err
			}
			var calls, seconds, cpu float64
			if _, err := fmt.Sscan(printed, &calls, &seconds, &cpu); err != nil {
				return fmt.Errorf("the program for %s printed %q: %w", name, printed, err)
			}
			rates[i], costs[i] = append(rates[i], calls/seconds), append(costs[i], cpu/calls*1e6)
		}
		if len(programs) > 1 {
			ratios = append(ratios, rates[0][round]/rates[1][round])
		}
	}
	fmt.Fprintf(table, "%s\t%d", name, job.Callers)
	for i := range programs {
		fmt.Fprintf(table, "\t%.0f\t%.0f", standings.SpreadOf(rates[i]).Median, standings.SpreadOf(costs[i]).Median)
	}
	if ratio := standings.SpreadOf(ratios); ratio.Rounds > 0 {
		fmt.Fprintf(table, "\t%.2f (%.2f to %.2f)", ratio.Median, ratio.Least, ratio.Greatest)
	}
	_, err = fmt.Fprintln(table)
	return err
}

// buildCallers returns the command that runs root's program with the library of a checkout. What
// must be compiled goes to the path out.
func buildCallers(ctx context.Context, name, root, checkout, out string) (command []string, err error) {
	source, library := filepath.Join(root, "tools/cmd/onced-bench/callers/main"), filepath.Join(checkout, "clients", name)
	switch name {
	case "go":
		_, err = outputOf(ctx, "go", "build", "-C", checkout, "-o", out, source+".go")
		return []string{out}, err
	case "node":
		tsc := filepath.Join(library, "node_modules/.bin/tsc")
		if _, err = os.Stat(tsc); err != nil {
			_, err = outputOf(ctx, "npm", "ci", "--no-audit", "--no-fund", "--prefix", library)
		}
		if err == nil {
			_, err = outputOf(ctx, tsc, "--project", library, "--outDir", filepath.Join(out, "onced"))
		}
		return []string{"env", "NODE_PATH=" + out, "node", source + ".mjs"}, err
	default:
		return []string{"env", "PYTHONPATH=" + library, "python3", "-B", source + ".py"}, nil
	}
}

// outputOf runs a command, and returns its standard output.
func outputOf(ctx context.Context, command ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("run %.100s: %w\n%s%s", strings.Join(command, " "), errors.Join(ctx.Err(), err), out, &stderr)
	}
	return string(out), nil
}
