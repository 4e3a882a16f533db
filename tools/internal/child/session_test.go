package child

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"testing"
	"time"
)

// All processes of a script hold one pipe, which therefore ends when the last of them does.
func TestASessionEndsWithAllItsProcesses(t *testing.T) {
	const stubborn = `sh -c 'trap "" TERM; echo; exec sleep 300' &`
	end := func(s *Session) error { return s.End(0) }
	for _, test := range []struct {
		name, needs, script string
		end                 func(*Session) error
	}{
		{"a child", "bash", stubborn + " wait", end},
		{"an orphan in another group", "bash", "set -m; " + stubborn, func(s *Session) error { <-s.Exited; return end(s) }},
		{"a child in another session", "setsid", "setsid " + stubborn + " wait", end},
		{"the tool dies", "bash", stubborn + " wait", func(s *Session) error { s.dismiss(); return nil }},
	} {
		t.Run(test.name, func(t *testing.T) {
			if _, err := exec.LookPath(test.needs); err != nil {
				t.Skip(err)
			}
			r, w, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			cmd := exec.Command("bash", "-c", test.script)
			cmd.Stdout = w
			s, err := StartSession(cmd)
			if w.Close(); err != nil {
				t.Fatal(err)
			}
			out := bufio.NewReader(r)
			if _, err := out.ReadString('\n'); err != nil {
				t.Error(err)
			}
			if err := test.end(s); err != nil {
				t.Error(err)
			}
			_ = r.SetReadDeadline(time.Now().Add(time.Minute))
			if _, err := io.ReadAll(out); err != nil {
				t.Errorf("a process has survived: %v", err)
			}
		})
	}
}

func TestPSNamesTheParentOfThisProcess(t *testing.T) {
	if _, err := exec.LookPath("ps"); err != nil {
		t.Skip(err)
	}
	if parents, err := parentsByPS(); err != nil || parents[os.Getpid()] != os.Getppid() {
		t.Errorf("got %d (%v), want %d", parents[os.Getpid()], err, os.Getppid())
	}
}
