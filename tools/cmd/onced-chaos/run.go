package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/chaos/load"
	"github.com/onced/onced/tools/internal/product"
	"github.com/onced/onced/tools/internal/wait"
)

// runCommand runs a cluster of real processes under load and faults. It records every call, response
// and fault in a history, and then checks that against onced's promises.
type runCommand struct {
	Duration time.Duration `default:"60s" help:"How long the load and the faults last at least: they go on until each kind of fault was made."`
	Seed     uint64        `help:"The seed that determines the load and the order of faults. Default: a random seed, which the run prints so that you can repeat it."`
	Faults   []string      `placeholder:"KIND" help:"The faults to inject, separated by commas, or none. Default: all that are possible here."`
	Loopback bool          `help:"Run the nodes on loopback, without hosts and disks of their own: needs no root, and leaves fewer kinds of faults. Without root it is so in any case."`
	Out      string        `placeholder:"DIR" help:"Where history, logs and report are kept. Default: .chaos/TIME-SEED."`
	Onced    string        `placeholder:"FILE" help:"The onced to test. Default: it is built from the source in the working directory."`
	TTL      time.Duration `name:"ttl" default:"10s" help:"The nodes' --ttl: how long a key is kept, unless its request sets a TTL of its own."`
	Scripts  int           `default:"24" help:"How many keys are worked on at a time."`
	TLS      bool          `name:"tls" help:"Have the nodes speak TLS with each other and with the clients of their APIs."`
	Flags    []string      `placeholder:"FLAG" sep:"none" help:"A further flag for every node, as --flags=--ttl=1m; may be given several times."`
}

// Help lists the faults and the other commands. kong prints it above the flags.
func (*runCommand) Help() string {
	var anyUser, root strings.Builder
	for _, name := range fault.Kinds() {
		list := &anyUser
		if fault.NeedsRoot(name) {
			list = &root
		}
		fmt.Fprintf(list, "  %-30s %s\n", name, fault.Does(name))
	}
	return "Exit status: 0 valid, 1 INVALID, 2 inconclusive or not run.\n\n" +
		"For a test of leader failover that takes half a minute, run \"scripts/chaos failover\". " +
		"To test the retries of your own program, run \"scripts/chaos client -- COMMAND\". " +
		"The other commands are check, selftest, measure and shop. Each has its own --help.\n\n" +
		"Faults:\n\n" + anyUser.String() + "\nFaults that need root:\n\n" + root.String()
}

// scenario is what differs between the commands run and failover.
type scenario struct {
	nodeFlags   []string
	relays      bool // see fault.Options
	createOnly  bool // only POST /create and its resources, and no large bodies
	testsExpiry bool // see history.Run
	lateField   bool // see load.Config. Also, only one node has --unique email
	tickets     bool // see load.Config
	keepKeys    int  // see load.Config
	application bool // a client of the Go library works beside the test's own clients
	// injectFaults runs while the clients work. An error makes the run inconclusive.
	injectFaults func(r *activeRun, ctx context.Context, kinds []string) error
}

var errNeedsLinux = errors.New(`this command needs Linux: on this system, run "scripts/chaos failover"`)

// Run makes a run, checks it and writes the report.
func (r *runCommand) Run(ctx context.Context, to streams) error {
	if r.Duration < time.Second || r.TTL < time.Second || r.Scripts < 1 {
		return errors.New("--duration and --ttl are at least 1s, --scripts at least 1")
	}
	if runtime.GOOS != "linux" {
		return errNeedsLinux
	}
	if os.Geteuid() != 0 {
		r.Loopback = true
	}
	if !r.Loopback {
		if err := fault.Installed(r.Faults); err != nil {
			return err
		}
	}
	h, err := r.record(ctx, scenario{nodeFlags: fault.ShortLog, lateField: true, tickets: true, injectFaults: (*activeRun).injectFaults}, to.progress)
	if err != nil {
		return err
	}
	return checkAndReport(ctx, h, r.Out, to)
}

// record plays a scenario, and returns its history. That is also in r.Out, with the logs.
func (r *runCommand) record(ctx context.Context, s scenario, progress io.Writer) (*history.History, error) {
	for r.Seed == 0 {
		r.Seed = rand.Uint64() >> 32
	}
	if r.Out == "" {
		r.Out = filepath.Join(".chaos", fmt.Sprintf("%s-%d", time.Now().UTC().Format("20060102T150405"), r.Seed))
	}
	logs := filepath.Join(r.Out, "logs")
	if err := os.MkdirAll(logs, 0o700); err != nil {
		return nil, fmt.Errorf("make directory: %w", err)
	}
	return r.runCluster(ctx, s, logs, progress)
}

// runCluster starts a cluster, runs load and faults on it, and returns the history. It removes
// everything but the history and the logs.
func (r *runCommand) runCluster(ctx context.Context, s scenario, logs string, progress io.Writer) (h *history.History, err error) {
	scratch, err := os.MkdirTemp("", "onced-chaos-")
	if err != nil {
		return nil, fmt.Errorf("make directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()
	if r.Onced == "" {
		if r.Onced, err = buildOnced(ctx, scratch, "", progress); err != nil {
			return nil, err
		}
	}
	binary, err := filepath.Abs(r.Onced)
	if err != nil {
		return nil, fmt.Errorf("find onced: %w", err)
	}
	config := filepath.Join(scratch, "onced.yaml")
	if err := os.WriteFile(config, []byte(load.NodeConfig()), 0o600); err != nil {
		return nil, fmt.Errorf("write configuration: %w", err)
	}
	cluster, err := fault.New(ctx, fault.Options{Binary: binary, Dir: logs, Loopback: r.Loopback, Relays: s.relays, DiskSize: diskSize, TLS: r.TLS, Names: fault.NeedNames(r.Faults)})
	if err != nil {
		return nil, err
	}
	defer func() {
		err = errors.Join(err, cluster.Stop(context.WithoutCancel(ctx)))
		for _, node := range cluster.Nodes {
			err = errors.Join(err, os.RemoveAll(filepath.Join(logs, node.ID))) // its data, if it has no disk of its own
		}
	}()
	upstream, err := cluster.Listen(ctx) // for the service behind the gateways, which runs in this process
	if err != nil {
		return nil, fmt.Errorf("listen for the upstream: %w", err)
	}
	defer upstream.Close()
	run := &activeRun{runCommand: r, scenario: s, cluster: cluster, progress: progress}
	kinds, err := run.chooseKinds()
	if err != nil {
		return nil, err
	}
	where := ""
	if r.Loopback {
		where = " on loopback"
	}
	fmt.Fprintf(progress, "starting %d nodes%s, seed %d: %d kinds of faults, about %d min\n",
		len(cluster.Nodes), where, r.Seed, len(kinds), r.minutes(len(kinds)))
	flags := append([]string{"--config", config, "--upstream", "http://" + upstream.Addr().String(), "--ttl", r.TTL.String()}, s.nodeFlags...)
	flags = append(flags, r.Flags...)
	for i, node := range cluster.Nodes {
		if !s.lateField || uint64(i) == r.Seed%uint64(len(cluster.Nodes)) {
			node.OwnFlags = []string{"--unique", "email"}
			if s.tickets {
				node.OwnFlags = append(node.OwnFlags, "--unique", history.SeatField)
			}
		}
	}
	if err := cluster.Start(ctx, flags...); err != nil {
		return nil, err
	}
	return run.play(ctx, upstream, kinds)
}

// buildOnced builds onced from source into dir, and returns its path.
func buildOnced(ctx context.Context, dir, tags string, progress io.Writer) (string, error) {
	binary := filepath.Join(dir, "onced")
	fmt.Fprintln(progress, strings.TrimSpace("building onced "+tags))
	return binary, product.Build(ctx, binary, tags)
}

// minutes estimates the duration of a run: about 6 s for each kind of fault, and 20 s to
// read everything back.
func (r *runCommand) minutes(kinds int) int {
	underLoad := max(r.Duration, time.Duration(kinds)*6*time.Second)
	return int(math.Ceil((underLoad + 20*time.Second).Minutes()))
}

// diskSize is the size of each node's disk in bytes. A log has several segments of 64
// MiB. Only what is written takes space on the machine.
const diskSize = 2 << 30

// activeRun is a run whose cluster exists. It drives the clients and the faults, and writes both
// into the history.
type activeRun struct {
	*runCommand
	scenario  scenario
	cluster   *fault.Cluster
	printing  sync.Mutex // guards progress
	progress  io.Writer
	writer    *history.Writer
	load      *load.Load
	startedAt time.Time
	failures  []string // what went wrong apart from the calls, such as a node that crashed
}

// clock returns the time since the start, which is how the history tells time.
func (r *activeRun) clock() history.Nano { return history.Span(time.Since(r.startedAt)) }

// wallClock is the machine's clock. Tests replace it.
var wallClock = time.Now

// nodes returns the addresses for the clients. A node that came back under a new id keeps
// its first id here.
func (r *activeRun) nodes() (nodes []load.Node) {
	for _, node := range r.cluster.Nodes {
		nodes = append(nodes, load.Node{ID: node.ID, API: node.API(), Gateway: node.Gateway()})
	}
	return nodes
}

// play keeps clients working while faults are injected. When all is healed, it reads the keys
// back from every node, and stops the nodes. It returns the history of all calls and faults.
func (r *activeRun) play(ctx context.Context, listener net.Listener, kinds []string) (h *history.History, err error) {
	file, err := os.OpenFile(filepath.Join(r.Out, "history.ndjson"), os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, fmt.Errorf("create history: %w", err)
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	header := history.Run{Seed: r.Seed, Started: time.Now().UTC(), Faults: kinds, TTL: history.Span(r.TTL), Load: history.Span(r.Duration)}
	header.TestsExpiry, header.Flags = r.scenario.testsExpiry, r.Flags
	header.Host, _ = os.Hostname()
	for _, n := range r.nodes() {
		header.Nodes = append(header.Nodes, n.ID)
	}
	r.startedAt = time.Now()
	r.writer = history.NewWriter(file, header)
	stopWatching := r.writer.WatchClock(r.clock, wallClock)
	defer stopWatching()
	upstream := load.StartUpstream(listener, r.writer, r.clock)
	r.load = load.New(load.Config{
		Nodes: r.nodes(), Dial: r.cluster.DialContext, File: r.cluster.File, History: r.writer, Clock: r.clock, Seed: r.Seed, Scripts: r.Scripts, TTL: r.TTL,
		CreateOnly: r.scenario.createOnly, KeepKeys: r.scenario.keepKeys, LateField: r.scenario.lateField, Tickets: r.scenario.tickets,
	})
	defer r.load.Close()
	loadEnded := r.underLoad(ctx, kinds)
	if err := ctx.Err(); err != nil {
		upstream.Close()
		return nil, err
	}
	r.readBack(ctx)
	upstream.Close()
	stopWatching()
	r.terminate(ctx)
	if err := r.findCrashes(); err != nil {
		return nil, err
	}
	return r.writer.Finish(history.End{At: r.clock(), LoadEnded: loadEnded, Failures: r.failures})
}

// terminate stops every node with SIGTERM, as an operator does.
func (r *activeRun) terminate(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	var wg sync.WaitGroup
	problems := make([]string, len(r.cluster.Nodes))
	for i, node := range r.cluster.Nodes {
		wg.Go(func() {
			if status, err := node.Terminate(ctx); err != nil || status != 0 {
				problems[i] = fmt.Sprintf("%s did not stop as it should: status %d, %v", node.Name(), status, err)
			}
		})
	}
	wg.Wait()
	for _, what := range problems {
		if what != "" {
			r.fail("%s", what)
		}
	}
}

// findCrashes reports each node that has panicked.
func (r *activeRun) findCrashes() error {
	for _, node := range r.cluster.Nodes {
		said, err := node.Panic()
		if err != nil {
			return err
		}
		if said != "" {
			r.fail("%s fell over: %.200s", node.ID, said)
		}
	}
	return nil
}

// stopTimeout is a little more than the 30 s within which a node promises to stop.
const stopTimeout = 35 * time.Second

// chooseKinds returns the kinds of faults that the flags select.
func (r *activeRun) chooseKinds() ([]string, error) {
	all := r.cluster.Kinds()
	switch {
	case len(r.Faults) == 0:
		return all, nil
	case slices.Equal(r.Faults, []string{"none"}):
		return nil, nil
	}
	for _, kind := range r.Faults {
		if !slices.Contains(all, kind) {
			return nil, fmt.Errorf("the fault %q cannot be made here: there are %s", kind, strings.Join(all, ", "))
		}
	}
	return r.Faults, nil
}

// underLoad injects the faults while the clients work, heals the cluster, and then stops the clients.
// Meanwhile it records changes of leader and prints progress. It returns the time of the stop.
func (r *activeRun) underLoad(ctx context.Context, kinds []string) history.Nano {
	loading, endLoad := context.WithCancel(ctx)
	defer endLoad()
	watching, unwatch := context.WithCancel(ctx)
	defer unwatch()
	status := newStatusClient(r.cluster.DialContext, r.cluster.File)
	defer status.close()
	var helpers, clients sync.WaitGroup
	helpers.Go(func() { watchLeaders(watching, r.nodes(), status.leaderAt, r.writer.Leader, r.clock) })
	helpers.Go(func() { r.showProgress(watching) })
	clients.Go(func() { r.load.Run(loading) })
	if !r.scenario.createOnly {
		clients.Go(func() { r.sendBursts(loading) })
	}
	var applicationErr error
	if r.scenario.application {
		clients.Go(func() { applicationErr = r.load.RunApplication(ctx, loading.Done()) })
	}
	if err := r.scenario.injectFaults(r, ctx, kinds); err != nil {
		r.fail("%v", err)
	}
	if ctx.Err() == nil {
		if err := r.cluster.Heal(ctx); err != nil {
			r.fail("not everything was healed: %v", err)
		}
	}
	endLoad()
	clients.Wait()
	if applicationErr != nil {
		r.fail("%v", applicationErr)
	}
	ended := r.clock()
	unwatch()
	helpers.Wait()
	return ended
}

// burstEvery is the pause between two bursts of large bodies.
const burstEvery = 10 * time.Second

func (r *activeRun) sendBursts(ctx context.Context) {
	for n := 0; wait.For(ctx, burstEvery) == nil; n++ {
		r.load.Burst(ctx, n)
	}
}

// injectFaults injects one fault after the other, until the time is over and each kind was injected.
// A fault should leave evidence: something that shows it had an effect. Kinds without evidence are
// injected again, in up to maxRepeats more rounds.
func (r *activeRun) injectFaults(ctx context.Context, kinds []string) error {
	until := r.startedAt.Add(r.Duration)
	if len(kinds) == 0 {
		_ = wait.For(ctx, time.Until(until)) // if ctx ends, the caller gives the run up
		return nil
	}
	unproven := slices.Clone(kinds) // those without evidence so far
	for round := range uint64(1 + maxRepeats) {
		plan, err := fault.NewPlanner(r.Seed+round, unproven)
		if err != nil {
			return err
		}
		notInjected := slices.Clone(unproven)
		for ctx.Err() == nil && (len(notInjected) > 0 || time.Now().Before(until)) {
			step := plan.Next()
			effective, err := r.inject(ctx, step)
			if err != nil {
				return err
			}
			notInjected = without(notInjected, step.Kinds)
			if effective {
				unproven = without(unproven, step.Kinds)
			}
		}
		if len(unproven) == 0 || ctx.Err() != nil {
			return nil
		}
	}
	return nil
}

const maxRepeats = 2

func without(kinds, those []string) []string {
	return slices.DeleteFunc(kinds, func(kind string) bool { return slices.Contains(those, kind) })
}

// inject runs a step and reports whether there is evidence of an effect. If it returns an error,
// the cluster is still broken, and no further fault may be injected.
func (r *activeRun) inject(ctx context.Context, step fault.Step) (effective bool, err error) {
	if wait.For(ctx, step.Pause) != nil {
		return false, nil
	}
	e := r.cluster.Inject(ctx, r.startedAt, step)
	f := &history.Fault{Kind: e.Kind, Nodes: e.Nodes, Begin: history.Span(e.Begin), End: history.Span(e.End), Evidence: e.Evidence}
	if e.Err != nil {
		f.Error = e.Err.Error()
	}
	r.writer.Fault(f)
	r.printFault(f)
	if errors.Is(e.Err, fault.ErrQuorumDown) {
		r.fail("%s: %v", e.Kind, e.Err)
	}
	if e.Err != nil {
		if err := r.cluster.Heal(ctx); err != nil {
			return false, fmt.Errorf("the fault %s failed, and was not healed: %w", e.Kind, err)
		}
	}
	return e.Evidence != "", nil
}

// printFault says that a fault has ended. Its evidence is long, and left to the report.
func (r *activeRun) printFault(f *history.Fault) {
	what := f.Kind
	if len(f.Nodes) > 0 {
		what += " on " + strings.Join(f.Nodes, ", ")
	}
	switch {
	case f.Error != "":
		r.say("%s failed: %s", what, f.Error)
	case f.Evidence == "":
		r.say("%s: no sign of an effect", what)
	default:
		r.say("%s: healed after %s", what, seconds(f.End-f.Begin))
	}
}

// say prints progress. It reads the clock under the lock, so that the times are in order.
func (r *activeRun) say(format string, args ...any) {
	r.printing.Lock()
	defer r.printing.Unlock()
	printFolded(r.progress, fmt.Sprintf("%8s  ", seconds(r.clock())), fmt.Sprintf(format, args...))
}

func seconds(n history.Nano) string { return fmt.Sprintf("%.1fs", time.Duration(n).Seconds()) }

func (r *activeRun) fail(format string, args ...any) {
	r.failures = append(r.failures, fmt.Sprintf(format, args...))
}

const progressEvery = 5 * time.Second

func (r *activeRun) showProgress(ctx context.Context) {
	for wait.For(ctx, progressEvery) == nil {
		made, responses := r.load.Calls()
		r.say("%d calls, %d with a response", made, responses)
	}
}

// readBack waits until all nodes have applied the same log, and reads from all of them.
func (r *activeRun) readBack(ctx context.Context) {
	status := newStatusClient(r.cluster.DialContext, r.cluster.File)
	defer status.close()
	r.say("reading keys back from every node")
	if err := status.awaitEqualIndexes(ctx, r.nodes(), r.writer); err != nil {
		r.fail("%v", err)
		return
	}
	r.load.ReadBack(ctx)
	if err := status.awaitEqualIndexes(ctx, r.nodes(), r.writer); err != nil {
		r.fail("%v", err)
	}
}
