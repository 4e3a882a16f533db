package main

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/cert"
)

const maxRounds = 100

// gatewayCommand measures what the gateway costs. It calls one small service in three ways: directly,
// through `onced gateway` processes ("beside" the service), and through the gateways in the nodes.
// Both kinds of gateway get new keys ("first run") and replays, which makes five paths. One
// measurement of a path at one number of connections is a cell (cell.go).
//
// Each round measures all paths one after another. So a machine that gets slower during the run
// hardly changes their difference. A single failed request ends the command.
type gatewayCommand struct {
	clusterOptions // local.go: the flags of the nodes, and withCluster

	Connections []int         `default:"1,64" help:"Connections, each with one request at a time."`
	Gateways    int           `default:"3" help:"Gateways of each kind that the connections are spread over, 1 to 3. Each beside the service prefers another node."`
	Rounds      int           `default:"6" help:"How often every path is measured. Each round starts with the next node, and swaps which kind of gateway goes first. Six rounds have each combination once."`
	Duration    time.Duration `default:"3s" help:"Measured time of each turn."`
	Warmup      time.Duration `default:"500ms" help:"Time before it, with load and without measurement."`
	Timeout     time.Duration `default:"15s" help:"After which a request's connection is given up."`
	ValueBytes  byteRange     `default:"300-500" help:"Size of a request's body, uniform in this range."`
	Keys        int           `default:"2000" help:"Keys that replays are spread over, recorded beforehand."`
	JWT         bool          `name:"jwt" help:"Send a JWT of 700 bytes with each request through the gateway."`
	CallerURL   bool          `name:"caller-url" help:"Have gateways ask the service who the caller is. Implies --jwt."`
	Payment     bool          `help:"Start gateways with --preset payment. Implies --jwt."`
	TLS         bool          `name:"tls" help:"Have nodes speak TLS, and the gateway beside the service show a token. Clients speak plain text."`
	JSON        bool          `name:"json" help:"Print one JSON object a row instead of the table."`
}

func (g *gatewayCommand) loadOptions() loadOptions {
	return loadOptions{
		Work: []string{workNew, workReplay}, Connections: g.Connections, Duration: g.Duration, Warmup: g.Warmup,
		Timeout: g.Timeout, ValueBytes: g.ValueBytes, Keys: g.Keys,
	}
}

// Run starts the service and the cluster, measures, prints, and removes both.
func (g *gatewayCommand) Run(ctx context.Context, to streams) (err error) {
	options := g.loadOptions()
	err = options.check()
	if g.Rounds < 1 || g.Rounds > maxRounds {
		err = errors.Join(err, fmt.Errorf("--rounds %d is not within 1 and %d", g.Rounds, maxRounds))
	}
	if g.Gateways < 1 || g.Gateways > clusterSize {
		err = errors.Join(err, fmt.Errorf("--gateways %d is not within 1 and %d", g.Gateways, clusterSize))
	}
	if err != nil {
		return err
	}
	if g.TLS {
		if g.clusterOptions.file, err = cert.New(time.Now()); err != nil {
			return err
		}
	}
	flags := []string{"--service", "shop"} // of all gateways
	if g.CallerURL {
		flags = append(flags, "--gateway-caller-url", callerPath)
	}
	if g.Payment {
		flags = append(flags, "--gateway-preset", "payment")
	}
	g.clusterOptions.ServeArg = append(g.clusterOptions.ServeArg, flags...) // for the gateways in the nodes
	service, err := startUpstream(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, service.stop()) }()
	return g.withCluster(ctx, to, "http://"+service.addr, func(c *localCluster) (err error) {
		beside, err := c.startGateways(ctx, "http://"+service.addr, flags)
		if err != nil {
			return fmt.Errorf("start gateways: %w", err)
		}
		defer func() { err = errors.Join(err, beside.stop()) }()
		m := newComparison(options, g.Rounds, service.addr, beside.gateways(), c.gateways(), to.progress)
		m.gateways = g.Gateways
		m.through.pids = append(c.pids(), beside.pids()...) // their processor time is measured
		if g.JWT || g.CallerURL || g.Payment {
			m.through.token = sampleJWT()
		}
		rows, err := m.run(ctx)
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(rows, func(r row) bool { return r.PerSecond.Min == 0 }); i >= 0 {
			return fmt.Errorf("measure %s at %d connections: nothing was answered within --duration", rows[i].Path, rows[i].Connections)
		}
		if g.JSON {
			return printRowsAsJSON(to.out, rows)
		}
		return printRows(to.out, rows)
	})
}

// sampleJWT returns an access token of the usual size. Nobody checks its signature.
func sampleJWT() string {
	encode := func(part string) string { return base64.RawURLEncoding.EncodeToString([]byte(part)) }
	return encode(`{"alg":"RS256","typ":"JWT","kid":"2b1c9f0e"}`) + "." +
		encode(`{"iss":"https://login.shop.example/","sub":"user|64f1c2d3e4a5b6c7d8e9f0a1","aud":"https://api.shop.example/","iat":1790000000,"exp":4102444800,"scope":"openid profile orders:write payments:write","azp":"web"}`) +
		"." + encode(strings.Repeat("s", 256))
}

// The paths to the service.
const (
	direct         = iota // no gateway: the reference for the others
	firstRunBeside        // new keys, through a gateway beside the service
	firstRun              // new keys, through a gateway in a node
	replayedBeside        // replays, beside the service
	replayed              // replays, in a node
)

var paths = []string{
	direct: "direct", firstRunBeside: "beside, first run", firstRun: "gateway, first run", replayedBeside: "beside, replay", replayed: "gateway, replay",
}

// orders has the order of the paths in even and in odd rounds. After first runs the nodes still write
// in the background, which slows the next path. So the two kinds of gateway take turns at going first.
var orders = [2][]int{
	{direct, firstRunBeside, firstRun, replayedBeside, replayed},
	{direct, firstRun, firstRunBeside, replayed, replayedBeside},
}

// inNodePath maps each path through a gateway beside the service to the same path in a node.
var inNodePath = map[int]int{firstRunBeside: firstRun, replayedBeside: replayed}

// comparison measures the same service over each path, alternating.
type comparison struct {
	connections     []int
	rounds          int
	direct, through *bench   // they make the load (load.go): without a gateway, and with one
	beside, inNodes []string // addresses of gateways, in the order of their nodes
	gateways        int      // how many of each kind a round uses
	progress        io.Writer
	cells           int // measured so far; gives each cell its own keys
}

func newComparison(options loadOptions, rounds int, service string, beside, inNodes []string, progress io.Writer) *comparison {
	m := &comparison{
		connections: options.Connections, rounds: rounds, beside: beside, inNodes: inNodes, gateways: len(inNodes), progress: progress,
		direct: newBench(options, []string{service}, nil), through: newBench(options, inNodes, nil),
	}
	m.direct.charges, m.through.charges = true, true // call the service, and not POST /create
	return m
}

// row is the result for one path at one number of connections.
type row struct {
	Connections int    `json:"connections"`
	Path        string `json:"path"`
	// P50 is the median latency in milliseconds, and PerSecond the number of answers per
	// second.
	P50       spread `json:"p50_ms"`
	PerSecond spread `json:"requests_per_second"`
	// Added is how much the median latency exceeds that of the direct path in the same
	// round. It is nil for the direct path.
	Added *spread `json:"added_p50_ms,omitempty"`
	// OfNode is PerSecond divided by that of the gateways in nodes in the same round. It is nil
	// unless the gateway is beside the service.
	OfNode *spread `json:"of_gateway_in_node,omitempty"`
	// CPU is the processor time of nodes and gateways for a request, in microseconds. It is nil if
	// it was not measured.
	CPU *spread `json:"cpu_us,omitempty"`
}

// run measures all rounds and summarizes them.
func (m *comparison) run(ctx context.Context) ([]row, error) {
	fmt.Fprintf(m.progress, "recording %d keys to replay\n", m.through.options.Keys)
	if err := m.through.createReplayKeys(ctx); err != nil {
		return nil, fmt.Errorf("record keys to replay: %w", err)
	}
	measured := make([][]series, len(m.connections)) // by the index in m.connections, and by path
	for round := range m.rounds {
		fmt.Fprintf(m.progress, "round %d of %d\n", round+1, m.rounds)
		for i, connections := range m.connections {
			results, err := m.round(ctx, orders[round%2], connections)
			if err != nil {
				return nil, err
			}
			if round == 0 {
				measured[i] = make([]series, len(paths))
			}
			for path := range results {
				measured[i][path].add(results, path)
			}
		}
		m.beside, m.inNodes = append(m.beside[1:], m.beside[0]), append(m.inNodes[1:], m.inNodes[0]) // start with another node
	}
	var rows []row
	for i, connections := range m.connections {
		for path, s := range measured[i] {
			rows = append(rows, s.row(connections, path))
		}
	}
	return rows, nil
}

// series has the results of one path, one value per round.
type series struct{ p50, perSecond, added, ofNode, cpu []float64 }

// add takes the result of path from results, which has all paths of one round.
func (s *series) add(results []cell, path int) {
	c := results[path]
	s.p50 = append(s.p50, c.P50)
	s.perSecond = append(s.perSecond, c.PerSecond)
	if path != direct {
		s.added = append(s.added, c.P50-results[direct].P50)
	}
	if other, ok := inNodePath[path]; ok {
		s.ofNode = append(s.ofNode, c.PerSecond/results[other].PerSecond)
	}
	if c.ServerCPU != nil {
		s.cpu = append(s.cpu, 1000*(*c.ServerCPU)) // from seconds for 1,000 requests to µs for one
	}
}

func (s *series) row(connections, path int) row {
	ifAny := func(values []float64) *spread {
		if len(values) == 0 {
			return nil
		}
		return new(spreadOf(values))
	}
	return row{
		Connections: connections, Path: paths[path], P50: spreadOf(s.p50), PerSecond: spreadOf(s.perSecond),
		Added: ifAny(s.added), OfNode: ifAny(s.ofNode), CPU: ifAny(s.cpu),
	}
}

// round measures each path once at one number of connections.
func (m *comparison) round(ctx context.Context, order []int, connections int) ([]cell, error) {
	results := make([]cell, len(paths))
	for _, path := range order {
		name, b, work := paths[path], m.through, workNew
		switch path {
		case direct:
			b = m.direct
		case replayed, replayedBeside:
			work = workReplay
		}
		m.through.addrs = m.inNodes[:m.gateways]
		if _, beside := inNodePath[path]; beside {
			m.through.addrs = m.beside[:m.gateways]
		}
		m.cells++
		c, err := b.runCell(ctx, m.cells, work, connections)
		switch {
		case err != nil:
			return nil, fmt.Errorf("measure %s at %d connections: %w", name, connections, err)
		case len(c.Failures) > 0:
			return nil, fmt.Errorf("measure %s at %d connections: requests failed: %s; the first: %s", name, connections, formatFailures(c.Failures), c.FirstFailure)
		}
		results[path] = c
	}
	return results, nil
}

// spread summarizes the values of several rounds.
type spread struct {
	Median float64 `json:"median"`
	Min    float64 `json:"min"`
	Max    float64 `json:"max"`
}

// spreadOf summarizes values, of which there must be one at least.
func spreadOf(values []float64) spread {
	sorted := slices.Sorted(slices.Values(values))
	n := len(sorted)
	return spread{Median: (sorted[(n-1)/2] + sorted[n/2]) / 2, Min: sorted[0], Max: sorted[n-1]}
}

func printRowsAsJSON(w io.Writer, rows []row) error {
	for _, r := range rows {
		if err := json.NewEncoder(w).Encode(r); err != nil {
			return fmt.Errorf("print result: %w", err)
		}
	}
	return nil
}

// printRows prints a table with the median of the rounds, the minimum and the maximum.
func printRows(w io.Writer, rows []row) error {
	const format = "%11s  %-18s  %8s %15s  %8s %15s  %12s %15s  %9s %9s  %6s\n"
	_, err := fmt.Fprintf(w, format, "connections", "path", "p50 ms", "min–max", "req/s", "min–max", "added p50 ms", "min–max", "of a node", "min–max", "CPU µs")
	for _, r := range rows {
		p50, p50Range := r.P50.format("%.3f")
		rate, rateRange := r.PerSecond.format("%.0f")
		added, addedRange := r.Added.format("%.3f")
		share, shareRange := r.OfNode.format("%.2f")
		cpu, _ := r.CPU.format("%.0f")
		if err == nil {
			_, err = fmt.Fprintf(w, format, fmt.Sprint(r.Connections), r.Path, p50, p50Range, rate, rateRange, added, addedRange, share, shareRange, cpu)
		}
	}
	if err != nil {
		return fmt.Errorf("print result: %w", err)
	}
	return nil
}

func (s *spread) format(format string) (median, between string) {
	if s == nil {
		return "-", "-"
	}
	return fmt.Sprintf(format, s.Median), fmt.Sprintf(format+"–"+format, s.Min, s.Max)
}
