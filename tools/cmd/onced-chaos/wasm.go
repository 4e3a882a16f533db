package main

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"
	"github.com/tetratelabs/wazero/sys"
)

// wasmRunner runs the simulation as WebAssembly. Clocks and random numbers depend only on the seed.
// It is never closed, because runs may still use it when the command is interrupted.
type wasmRunner struct {
	runtime wazero.Runtime
	program wazero.CompiledModule
}

func newWasmRunner(ctx context.Context, program, cacheDir string) (*wasmRunner, error) {
	code, err := os.ReadFile(program)
	if err != nil {
		return nil, fmt.Errorf("read the simulation: %w", err)
	}
	r := wazero.NewRuntimeWithConfig(ctx, wazero.NewRuntimeConfig().WithCompilationCache(openCache(cacheDir, code)))
	w := &wasmRunner{runtime: r}
	if _, err := wasi_snapshot_preview1.Instantiate(ctx, r); err != nil {
		return nil, errors.Join(fmt.Errorf("start the machine: %w", err), r.Close(ctx))
	}
	if w.program, err = r.CompileModule(ctx, code); err != nil {
		return nil, errors.Join(fmt.Errorf("compile the simulation, with the cache in %s, which is safe to delete: %w", cacheDir, err), r.Close(ctx))
	}
	return w, nil
}

// openCache returns a cache in dir for the machine code of a program. Compiling takes longer than a run,
// so a seed is replayed much sooner with it. If dir cannot be written, nothing is kept.
//
// wazero never deletes an entry. So each program has its own directory, and those of other programs are
// deleted once they are too old for another process to be writing to them.
func openCache(dir string, code []byte) wazero.CompilationCache {
	name := fmt.Sprintf("%x", sha256.Sum256(code))
	entries, _ := os.ReadDir(dir)
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil && entry.Name() != name && time.Since(info.ModTime()) > time.Hour {
			_ = os.RemoveAll(filepath.Join(dir, entry.Name()))
		}
	}
	cache, err := wazero.NewCompilationCacheWithDir(filepath.Join(dir, name))
	if err != nil {
		return wazero.NewCompilationCache()
	}
	return cache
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
