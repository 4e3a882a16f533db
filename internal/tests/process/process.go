// Package process builds onced for tests, and runs it and other programs in processes that a test
// can kill and start again.
package process

import (
	"bytes"
	"fmt"
	"net"
	"os/exec"
	"sync"
	"testing"
	"time"

	_ "github.com/onced/onced/internal/tests/cleanenv" // processes inherit the environment
	"github.com/onced/onced/internal/tests/eventually"
)

// Process is a program that can be killed and started again. At first it does not run.
type Process struct {
	Cmd *exec.Cmd // of the last start
	Log Log       // the output of all starts
	// Host starts it somewhere else, such as in a network namespace. It is nil for this machine.
	Host interface{ Start(*exec.Cmd) error }

	exited chan struct{}
}

// Start starts cmd. Its output goes to the log, unless cmd says otherwise.
func (p *Process) Start(cmd *exec.Cmd) error {
	if cmd.Stdout == nil {
		cmd.Stdout = &p.Log
	}
	if cmd.Stderr == nil {
		cmd.Stderr = &p.Log
	}
	start := (*exec.Cmd).Start
	if p.Host != nil {
		start = p.Host.Start
	}
	if err := start(cmd); err != nil {
		return err
	}
	exited := make(chan struct{})
	p.Cmd, p.exited = cmd, exited
	go func() {
		_ = cmd.Wait() // the result is in cmd.ProcessState
		close(exited)
	}()
	return nil
}

// Restart runs the command of the last start again, with its output in the log.
func (p *Process) Restart() error {
	cmd := exec.Command(p.Cmd.Path, p.Cmd.Args[1:]...)
	cmd.Env, cmd.Dir = p.Cmd.Env, p.Cmd.Dir
	return p.Start(cmd)
}

// Up reports whether it runs, paused or not.
func (p *Process) Up() bool {
	select {
	case <-p.exited:
		return false
	default:
		return p.Cmd != nil
	}
}

// Kill ends it at once, as a crash does. It does nothing if the process is not up.
func (p *Process) Kill() {
	if p.Up() {
		_ = p.Cmd.Process.Kill() // it may just have ended
		<-p.exited
	}
}

// Wait waits until it has ended, and returns its exit status.
func (p *Process) Wait() (status int, err error) {
	select {
	case <-p.exited:
		return p.Cmd.ProcessState.ExitCode(), nil
	case <-time.After(eventually.Timeout):
		return 0, fmt.Errorf("it did not exit in %v", eventually.Timeout)
	}
}

// EndWith kills it at the end of the test. If the test has failed, it shows the end of the log.
func (p *Process) EndWith(t testing.TB, name string) {
	t.Cleanup(func() {
		p.Kill()
		if said := p.Log.String(); t.Failed() {
			t.Logf("%s said:\n%s", name, said[max(0, len(said)-16<<10):])
		}
	})
}

// Log keeps output. It is safe for concurrent use.
type Log struct {
	mu sync.Mutex
	b  bytes.Buffer
}

// Write implements io.Writer.
func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

// String returns all that was written.
func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// AwaitListening waits until an address accepts connections.
func AwaitListening(addr string) error {
	return eventually.NoError(func() error {
		c, err := net.Dial("tcp", addr)
		if err == nil {
			c.Close()
		}
		return err
	})
}
