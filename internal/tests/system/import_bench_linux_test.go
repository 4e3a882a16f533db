package system

import (
	"bufio"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sync/errgroup"

	onced "github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/process"
)

// BenchmarkImport stores the same users in new clusters: by the command, from a plain and a gzipped file, and by the Go library.
func BenchmarkImport(b *testing.B) {
	user := func(i int) json.RawMessage {
		return fmt.Appendf(nil, `{"email":"%09d@example.com","note":"%0357[1]d"}`+"\n", i)
	}
	measure := func(b *testing.B, work func() error) {
		b.ResetTimer()
		if err := work(); err != nil {
			b.Fatal(err)
		}
		b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "records/s")
	}
	importFile := func(b *testing.B, gzipped bool) {
		file, err := os.Create(filepath.Join(b.TempDir(), "users.jsonl"))
		var packed io.WriteCloser = file
		if gzipped {
			defer file.Close()
			packed = gzip.NewWriter(file)
		}
		w := bufio.NewWriter(packed)
		for i := range b.N {
			w.Write(user(i))
		}
		if err := errors.Join(err, w.Flush(), packed.Close()); err != nil {
			b.Fatal(err)
		}
		nodes := process.StartCluster(b, 3)
		command := exec.Command(nodes[0].Cmd.Path, "resource", "import", file.Name(), "--key-prefix", "bench:", "--addr", strings.Join(nodes.URLs(), ","))
		measure(b, command.Run)
		b.ReportMetric(float64(command.ProcessState.SysUsage().(*syscall.Rusage).Maxrss)/1024, "peak-MiB")
	}
	b.Run("command", func(b *testing.B) { importFile(b, false) })
	b.Run("gzip", func(b *testing.B) { importFile(b, true) })
	b.Run("library", func(b *testing.B) {
		c, err := onced.New(onced.Config{Nodes: process.StartCluster(b, 3).URLs()})
		if err != nil {
			b.Fatal(err)
		}
		measure(b, func() error {
			const callers = 64
			var all errgroup.Group
			for first := range callers {
				all.Go(func() (err error) {
					for i := first; i < b.N && err == nil; i += callers {
						_, err = c.CreateResource(b.Context(), user(i), onced.CreateOptions{})
					}
					return err
				})
			}
			return all.Wait()
		})
	})
}
