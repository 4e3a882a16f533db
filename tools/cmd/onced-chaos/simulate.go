package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"
	"github.com/tetratelabs/wazero/sys"
)

// simulateCommand runs the simulation of a cluster with one seed after another, until enough faults
// had an effect. The simulation is a Go test in tools/chaos/simulation, which it builds from source.
//
// As WebAssembly, a seed gives exactly the same run each time, because this program supplies clocks,
// sleeps and random numbers. As a native program it is faster, but timing differs between runs.
type simulateCommand struct {
	Seed      uint64 `default:"1" help:"The seed of the first run; each later one has the next."`
	Faults    int    `default:"0" help:"Go on until so many faults had an effect; 0: one run."`
	Runs      int    `default:"0" help:"Go on until so many seeds have run, too."`
	RunFaults int    `default:"100" help:"Faults injected in a run. A seed is replayed with the same number."`
	Shapes    bool   `help:"Begin with 1, 2, 3 or 5 voters, and add, remove, replace and move nodes during the faults."`
	KeepGoing bool   `help:"Go on after a violation, and list all seeds that had one. Their traces are printed only with --trace."`
	Native    bool   `help:"Run as native code instead of WebAssembly. It is much faster, but a seed then repeats only the faults, not the timing."`
	Race      bool   `help:"With --native: with the race detector."`
	Twice     bool   `help:"Run every seed twice, and fail if the traces differ."`
	Plant     string `default:"" help:"A bug to put into the runs, to see that it is found."`
	Trace     bool   `help:"Print all that happens, and what the nodes log."`
	Jobs      int    `default:"0" help:"Runs at a time; 0: as many as there are processors."`
	Source    string `default:"." type:"existingdir" help:"The repository."`
}

func (c *simulateCommand) Run(ctx context.Context, to streams) error {
	if c.Faults < 0 || c.RunFaults < 1 || c.Jobs < 0 {
		return errors.New("--faults, --run-faults and --jobs: use 0, 1 and 0 at least")
	}
	if c.Runs < 0 {
		return errors.New("--runs: use 0 at least")
	}
	dir, err := os.MkdirTemp("", "onced-simulate-")
	if err != nil {
		return fmt.Errorf("make a directory for the program: %w", err)
	}
	defer os.RemoveAll(dir)
	program, err := c.build(ctx, dir, to.progress)
	if err != nil {
		return err
	}
	all := &simulations{simulateCommand: c, out: to.out, runProgram: c.nativeRunner(program), counts: map[string]int{}}
	if !c.Native {
		wasm, err := newWasmRunner(ctx, program)
		if err != nil {
			return err
		}
		all.runProgram = wasm.run
	}
	return all.run(ctx)
}

// build builds the test binary that contains the simulation.
func (c *simulateCommand) build(ctx context.Context, dir string, progress io.Writer) (string, error) {
	program := filepath.Join(dir, "simulation.test")
	args := []string{"test", "-c", "-o", program}
	if c.Race {
		args = append(args, "-race")
	}
	build := exec.CommandContext(ctx, "go", append(args, "./chaos/simulation")...)
	build.Dir, build.Stdout, build.Stderr = filepath.Join(c.Source, "tools"), progress, progress
	build.Env = os.Environ()
	if !c.Native {
		build.Env = append(build.Env, "GOOS=wasip1", "GOARCH=wasm", "CGO_ENABLED=0")
	} else if c.Race {
		build.Env = append(build.Env, "CGO_ENABLED=1") // needed by the race detector
	}
	if err := build.Run(); err != nil {
		return "", fmt.Errorf("build the simulation: %w", err)
	}
	return program, nil
}

// runner runs the simulation with arguments, and writes its output to out.
type runner func(ctx context.Context, seed uint64, args []string, out io.Writer) error

// simulations runs seeds, several at a time.
type simulations struct {
	*simulateCommand
	runProgram runner

	mu        sync.Mutex // guards all that follows
	out       io.Writer
	started   uint64         // runs started so far
	injected  int            // faults injected
	effective int            // of these, faults that were seen to have an effect
	keys      int            // keys that the clients used
	undecided int            // of these, keys with too many calls to search for a legal order of them
	counts    map[string]int // the sums of what the runs count by name, such as kill=3
	failed    []uint64       // the seeds of the runs that failed
	firstErr  error          // of the first run that failed
}

// run runs seeds until enough faults had an effect, or until one fails.
func (s *simulations) run(ctx context.Context) error {
	jobs := s.Jobs
	if jobs == 0 {
		jobs = runtime.NumCPU()
	}
	var running sync.WaitGroup
	for range jobs {
		running.Go(func() {
			for seed, ok := s.nextSeed(ctx); ok; seed, ok = s.nextSeed(ctx) {
				s.runSeed(ctx, seed)
			}
		})
	}
	ended := make(chan struct{})
	go func() { running.Wait(); close(ended) }()
	select {
	case <-ended:
	case <-ctx.Done():
		// Native runs are processes, which ctx has killed: wait for them. WebAssembly runs go on until
		// this process exits. Making them interruptible would halve their speed.
		if s.Native {
			<-ended
		}
		return ctx.Err()
	}
	s.summarize()
	return s.firstErr
}

// summarize prints what all runs have done and found.
func (s *simulations) summarize() {
	if s.Shapes && s.started > 1 {
		fmt.Fprint(s.out, "all runs:")
		for _, name := range slices.Sorted(maps.Keys(s.counts)) {
			fmt.Fprintf(s.out, " %s=%d", name, s.counts[name])
		}
		fmt.Fprintln(s.out)
	}
	if s.firstErr == nil {
		fmt.Fprintf(s.out, "%d runs, %d faults of which %d had an effect: no promise was broken; %d of %d keys were not checked by an order of their calls\n",
			s.started, s.injected, s.effective, s.undecided, s.keys)
	} else if s.KeepGoing {
		fmt.Fprintf(s.out, "%d runs, of which %d failed: seeds %v\n", s.started, len(s.failed), slices.Sorted(slices.Values(s.failed)))
	}
}

// nextSeed returns the next seed, or false if no more are needed.
func (s *simulations) nextSeed(ctx context.Context) (seed uint64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	enough := s.started >= uint64(max(1, s.Runs)) && s.effective >= s.Faults
	givesUp := s.firstErr != nil && (!s.KeepGoing || s.effective == 0 && s.started >= uint64(s.Runs)) // runs that crash count no faults
	if enough || givesUp || ctx.Err() != nil {
		return 0, false
	}
	s.started++
	return s.Seed + s.started - 1, true
}

// runSeed runs one seed, prints its output in one piece, and counts what its summary reports.
func (s *simulations) runSeed(ctx context.Context, seed uint64) {
	var printed, again bytes.Buffer
	err := s.runProgram(ctx, seed, s.arguments(seed), &printed)
	if err == nil && s.Twice {
		if err = s.runProgram(ctx, seed, s.arguments(seed), &again); err == nil && again.String() != printed.String() {
			err = fmt.Errorf("it ran in two ways: %s; %s", printed.String(), again.String())
		}
	}
	if ctx.Err() != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	text := strings.TrimSuffix(printed.String(), "PASS\n")
	_, _ = io.WriteString(s.out, text)
	var effective, injected, undecided, keys int // they stay 0 if the run printed no summary
	for line := range strings.Lines(text) {
		if _, err := fmt.Sscanf(line, "seed %d: %d of %d faults had an effect, %d of %d keys", new(uint64), &effective, &injected, &undecided, &keys); err == nil {
			s.addCounts(line)
		}
	}
	if err == nil && effective == 0 {
		err = errors.New("no fault had an effect")
	}
	s.effective, s.injected = s.effective+effective, s.injected+injected
	s.undecided, s.keys = s.undecided+undecided, s.keys+keys
	if err != nil {
		s.failed = append(s.failed, seed)
	}
	if err != nil && s.firstErr == nil {
		s.firstErr = fmt.Errorf("%w: seed %d: %w; to see it again: %s", errInvalid, seed, err, s.replayCommand(seed))
	}
}

// addCounts adds the counts in the summary of a run to s.counts.
func (s *simulations) addCounts(summary string) {
	for field := range strings.FieldsSeq(summary) {
		name, count, _ := strings.Cut(field, "=")
		if n, err := strconv.Atoi(count); err == nil {
			s.counts[name] += n
		}
	}
}

// replayCommand returns the command that runs a seed again.
func (s *simulations) replayCommand(seed uint64) string {
	command := fmt.Sprintf("scripts/simulate --seed %d --run-faults %d", seed, s.RunFaults)
	if s.Shapes {
		command += " --shapes"
	}
	if s.Native {
		command += " --native"
	}
	if s.Plant != "" {
		command += " --plant " + s.Plant
	}
	return command + " --trace"
}

// arguments returns the flags with which the test binary runs one seed.
func (c *simulateCommand) arguments(seed uint64) []string {
	return []string{
		"-test.run=^TestACluster$", "-test.timeout=0", "-seed=" + strconv.FormatUint(seed, 10),
		"-faults=" + strconv.Itoa(c.RunFaults), "-plant=" + c.Plant, "-trace=" + strconv.FormatBool(c.Trace),
		"-shapes=" + strconv.FormatBool(c.Shapes), "-brief=" + strconv.FormatBool(c.KeepGoing),
	}
}

func (c *simulateCommand) nativeRunner(program string) runner {
	return func(ctx context.Context, _ uint64, args []string, out io.Writer) error {
		cmd := exec.CommandContext(ctx, program, args...)
		cmd.Stdout, cmd.Stderr = out, out
		if c.Shapes && !c.Race { // one thread and fewer garbage collections save much CPU time
			cmd.Env = append([]string{"GOMAXPROCS=1", "GOGC=400"}, os.Environ()...)
		}
		return cmd.Run()
	}
}

// wasmRunner runs the simulation as WebAssembly. Clocks and random numbers depend only on the seed.
// It is never closed, because runs may still use it when the command is interrupted.
type wasmRunner struct {
	runtime wazero.Runtime
	program wazero.CompiledModule
}

func newWasmRunner(ctx context.Context, program string) (*wasmRunner, error) {
	code, err := os.ReadFile(program)
	if err != nil {
		return nil, fmt.Errorf("read the simulation: %w", err)
	}
	r := wazero.NewRuntime(ctx)
	w := &wasmRunner{runtime: r}
	if _, err := wasi_snapshot_preview1.Instantiate(ctx, r); err != nil {
		return nil, errors.Join(fmt.Errorf("start the machine: %w", err), r.Close(ctx))
	}
	if w.program, err = r.CompileModule(ctx, code); err != nil {
		return nil, errors.Join(fmt.Errorf("compile the simulation: %w", err), r.Close(ctx))
	}
	return w, nil
}

// epoch is the start time of every run, in nanoseconds. The simulated time does not
// depend on it.
const epoch = 1_700_000_000_000_000_000

// run is a runner. The module gets a clock that advances only when it is read or when the module
// sleeps, and random numbers from the seed.
func (w *wasmRunner) run(ctx context.Context, seed uint64, args []string, out io.Writer) error {
	now := int64(epoch)
	tick := func() int64 { now += 1000; return now } // each reading of a clock takes a microsecond
	var key [32]byte
	binary.LittleEndian.PutUint64(key[:], seed)
	// There is enough memory, so collect garbage less often: that saves much time.
	cfg := wazero.NewModuleConfig().WithName("").WithEnv("GOGC", "400").WithStdout(out).WithStderr(out).
		WithArgs(append([]string{"simulation"}, args...)...).
		WithRandSource(rand.NewChaCha8(key)).
		WithNanotime(tick, sys.ClockResolution(1)).
		WithWalltime(func() (int64, int32) { n := tick(); return n / 1e9, int32(n % 1e9) }, sys.ClockResolution(1)).
		WithNanosleep(func(n int64) { now += n })
	mod, err := w.runtime.InstantiateModule(ctx, w.program, cfg)
	if mod != nil {
		defer mod.Close(ctx)
	}
	if exit, ok := errors.AsType[*sys.ExitError](err); ok && exit.ExitCode() == 0 {
		return nil
	}
	return err
}
