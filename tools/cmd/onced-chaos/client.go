package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/chaos/lossy"
	"github.com/onced/onced/tools/internal/child"
)

// clientCommand runs a user's program against a cluster whose leaders fail, and whose responses get lost.
// Package lossy loses them, and client_verdict.go prints the result.
type clientCommand struct {
	Command  []string      `arg:"" optional:"" passthrough:"partial" help:"The program to test and its arguments, after --."`
	Thorough bool          `help:"Add the losses that take time: the first two creates wait 1.1 s, a node fails the third for 5 s, the fourth gets no response for up to 20 s, and the fifth gets a 503."`
	Orders   *int          `placeholder:"N" help:"The number of resources that the command should store, including those that it deletes again. Any other number, even 0, fails a run that was not interrupted."`
	Timeout  time.Duration `default:"10m" help:"End the command and its children after this time."`
	PortBase int           `placeholder:"PORT" help:"Serve node i on this port + i. With 8000, the nodes have the addresses of the local cluster. Default: free ports."`
	Onced    string        `placeholder:"FILE" help:"The onced binary of the nodes. Default: it is built from the source in the working directory."`
	Flags    []string      `placeholder:"FLAG" sep:"none" help:"A further flag for every node, as --flags=--unique=email; may be given several times. The test itself sets addresses, security and --config."`
}

const clientExample = "scripts/chaos client --thorough --orders 30 -- python3 orders.py"

// Help is printed above the flags.
func (*clientCommand) Help() string {
	return "Example: " + clientExample + "\n\n" +
		"The command runs in this directory. ONCED_ADDR has the addresses of three new nodes, as HOST:PORT,HOST:PORT,HOST:PORT. " +
		"Until the command ends, the test kills, pauses and partitions the leader in turn. " +
		"It also loses the responses of the first creates, and then of every tenth, although the resource is stored: the client gets a closed connection or a 504. " +
		"A correct client sends the same key and data again until it gets a final response. See docs/retries.md#client-test.\n\n" +
		"Exit status: 0 if the client got a final response for every key, was told of every stored resource, and the command succeeded, and 1 if not. A request that is in flight at the end is undecided. " +
		"It is 2 if the command cannot be started, succeeds without a create, ends while it waits for a lost response, or is interrupted. " +
		"An interrupted run still exits with 1 if a retry has already got 422, or has stored a second resource."
}

func (cmd *clientCommand) check() error {
	switch {
	case len(cmd.Command) == 0:
		return errors.New("name the program to test, as in: " + clientExample)
	case cmd.Timeout <= 0:
		return fmt.Errorf("--timeout is %v, and must be positive, such as 10m", cmd.Timeout)
	case cmd.Thorough && cmd.Timeout < lossy.ThoroughTakes:
		return fmt.Errorf("--timeout is %v, but the losses of --thorough alone can take %v: use a longer one, such as 2m", cmd.Timeout, lossy.ThoroughTakes)
	case cmd.Orders != nil && *cmd.Orders < 1:
		return fmt.Errorf("--orders is %d, and must be the number of resources that the command stores, such as 30", *cmd.Orders)
	case cmd.PortBase < 0 || cmd.PortBase > 65532:
		return fmt.Errorf("--port-base is %d, and must be from 1 to 65532, such as 8000", cmd.PortBase)
	}
	if _, err := exec.LookPath(cmd.Command[0]); err != nil {
		return cannotStart(err)
	}
	return checkNodeFlags(cmd.Flags, "config")
}

func cannotStart(err error) error {
	return fmt.Errorf("the command cannot be started: %w. Name a program and its arguments, as in: %s", err, clientExample)
}

// Run prints a line for each fault as it happens, and then the verdict. It leaves no file behind.
func (cmd *clientCommand) Run(ctx context.Context, to streams) (err error) {
	if len(cmd.Command) > 0 && cmd.Command[0] == "--" {
		cmd.Command = cmd.Command[1:]
	}
	if err := cmd.check(); err != nil {
		return err
	}
	defer debug.SetGCPercent(debug.SetGCPercent(lossy.GCPercent))
	dir, err := os.MkdirTemp("", "onced-chaos-")
	if err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if cmd.Onced == "" {
		if cmd.Onced, err = buildOnced(ctx, dir, "", to.progress); err != nil {
			return err
		}
	}
	binary, err := filepath.Abs(cmd.Onced)
	if err != nil {
		return fmt.Errorf("find onced: %w", err)
	}
	config := filepath.Join(dir, "onced.yaml") // it overrides ONCED_CONFIG, whose file describes another cluster
	if err := os.WriteFile(config, []byte("{}\n"), 0o600); err != nil {
		return fmt.Errorf("write configuration: %w", err)
	}
	cluster, err := fault.New(ctx, fault.Options{Binary: binary, Dir: dir, Loopback: true, Relays: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cluster.Stop(context.WithoutCancel(ctx))) }()
	tally := lossy.NewTally(lossy.Plan{Thorough: cmd.Thorough})
	addrs, err := cmd.addProxies(cluster, tally)
	if err != nil {
		return err
	}
	fmt.Fprintf(to.out, "Starting 3 nodes: ONCED_ADDR=%s\n", addrs)
	if err := cluster.Start(ctx, append([]string{"--config", config}, cmd.Flags...)...); err != nil {
		return err
	}
	if cmd.Thorough {
		if err := checkTTL(ctx, cluster.Nodes[0]); err != nil {
			return err
		}
		fmt.Fprint(to.out, "The creates 1 to 5, 11, 21, 31 and so on lose their responses.\nCreate 4 gets no response until the client times out, for up to 20 s.\n\n")
	} else {
		fmt.Fprint(to.out, "The creates 1, 2, 11, 21, 31 and so on lose their responses.\n\n")
	}
	verdict, err := cmd.runUnderFaults(ctx, cluster, tally, addrs, to)
	if err != nil {
		return err
	}
	if verdict.interrupted == nil {
		verdict.unseen, verdict.unseenErr = unseenResources(ctx, cluster.Nodes[0], tally)
		if ctx.Err() != nil {
			verdict.interrupted = errInterrupted
		}
	}
	verdict.thorough, verdict.orders, verdict.Summary = cmd.Thorough, cmd.Orders, tally.Summary(verdict.interrupted != nil)
	verdict.blocked, verdict.blockedErr = blockedKeys(context.WithoutCancel(ctx), cluster.Nodes[0])
	return verdict.print(to.out)
}

// checkTTL refuses a TTL that the losses of --thorough outlast. It asks a node, since a flag or an
// environment variable may have set the TTL.
func checkTTL(ctx context.Context, n *fault.Node) error {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var status struct {
		Settings struct {
			TTL int64 `json:"ttl_ms"`
		} `json:"settings"`
	}
	if err := (&statusClient{n.Client}).get(ctx, n.API()+"/v1/cluster", &status); err != nil {
		return fmt.Errorf("read the nodes' TTL: %w", err)
	}
	if ttl := time.Duration(status.Settings.TTL) * time.Millisecond; ttl < lossy.ThoroughTakes {
		return fmt.Errorf("the nodes' TTL is %v, so a key could expire during a loss of --thorough: set --flags=--ttl or ONCED_TTL to %v or more", ttl, lossy.ThoroughTakes)
	}
	return nil
}

// addProxies puts a proxy in front of each node, and returns their addresses as ONCED_ADDR has them.
func (cmd *clientCommand) addProxies(cluster *fault.Cluster, tally *lossy.Tally) (_ string, err error) {
	first := cmd.PortBase + 1
	if cmd.PortBase == 0 {
		if first, err = loopback.Ports(len(cluster.Nodes)); err != nil {
			return "", err
		}
	}
	var addrs []string
	for i, n := range cluster.Nodes {
		addrs = append(addrs, net.JoinHostPort("127.0.0.1", fmt.Sprint(first+i)))
		if err := n.AddFront(addrs[i], lossy.Proxy{Node: n.HTTPAddr, Tally: tally}.Serve); err != nil {
			return "", fmt.Errorf(`%w: choose another --port-base, or stop the local cluster with "scripts/cluster down" if it has that port`, err)
		}
	}
	return strings.Join(addrs, ","), nil
}

var errInterrupted = errors.New("the run was interrupted")

// commandGrace is how long the command's processes get between SIGTERM and SIGKILL.
const commandGrace = 2 * time.Second

// runUnderFaults runs the command while leaders fail. It returns when the command's processes are gone.
func (cmd *clientCommand) runUnderFaults(ctx context.Context, cluster *fault.Cluster, tally *lossy.Tally, addrs string, to streams) (*clientVerdict, error) {
	program := exec.Command(cmd.Command[0], cmd.Command[1:]...)
	program.Env = append(child.EnvWithoutCluster(), "ONCED_ADDR="+addrs)
	program.Stdin, program.Stdout, program.Stderr = os.Stdin, to.out, to.progress
	session, err := child.StartSession(program)
	if err != nil {
		return nil, cannotStart(err)
	}
	verdict := new(clientVerdict)
	running, stop := context.WithCancel(ctx)
	var clusterErr error
	broken := make(chan struct{})
	var faults sync.WaitGroup
	faults.Go(func() {
		if verdict.faults, clusterErr = failLeadersUntilDone(running, cluster, to.out); clusterErr != nil {
			close(broken)
		}
	})
	select {
	case <-session.Exited:
		if !program.ProcessState.Success() {
			verdict.failure = program.ProcessState.String()
		}
	case <-ctx.Done():
		verdict.interrupted = errInterrupted
	case <-time.After(cmd.Timeout):
		verdict.interrupted = fmt.Errorf("the command did not end within --timeout %v", cmd.Timeout)
	case <-broken:
	}
	tally.CommandEnded()
	stop()
	if err := session.End(commandGrace); err != nil {
		fmt.Fprintf(to.progress, "Warning: %v.\n", err)
	}
	faults.Wait()
	if clusterErr != nil { // even a right client gives up without a cluster
		verdict.interrupted, verdict.failure = fmt.Errorf("the test's own cluster failed: %w", clusterErr), ""
	}
	return verdict, nil
}
