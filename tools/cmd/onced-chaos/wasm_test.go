package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestTheCacheOfTheSimulationIsPrunedAndOptional(t *testing.T) {
	program, cache := filepath.Join(t.TempDir(), "program"), t.TempDir()
	// compile compiles a module that has nothing but a custom section with this name.
	compile := func(name byte, dir string, wantEntries int) {
		t.Helper()
		if err := os.WriteFile(program, append([]byte("\x00asm\x01\x00\x00\x00\x00\x03\x01"), name, 0), 0o600); err != nil {
			t.Fatal(err)
		}
		w, err := newWasmRunner(t.Context(), program, dir)
		if err != nil {
			t.Fatal(err)
		}
		defer w.runtime.Close(t.Context())
		if entries, _ := filepath.Glob(dir + "/*/*/*"); len(entries) != wantEntries {
			t.Fatalf("after program %c the cache has %q, want %d entries", name, entries, wantEntries)
		}
	}
	compile('a', cache, 1)
	compile('b', cache, 2)
	dirs, _ := filepath.Glob(cache + "/*")
	for _, dir := range dirs {
		if err := os.Chtimes(dir, time.Time{}, time.Now().Add(-2*time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
	compile('b', cache, 1)
	compile('a', program+"/cannot-be-made", 0)
}
