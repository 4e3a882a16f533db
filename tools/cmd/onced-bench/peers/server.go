package peers

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

const (
	stopTimeout  = 10 * time.Second
	logTailBytes = 2 << 10 // bytes of a server's log in an error
)

// server is one process of a System, such as a node of etcd. When it has ended, exited is
// closed and waitErr has the result.
type server struct {
	name    string
	dir     string
	log     string // path of the file with its output
	program program
	launch  func(*exec.Cmd) error // starts the process, here or in a network namespace
	process *exec.Cmd
	exited  chan struct{}
	waitErr error
}

// program says how to run a server.
type program struct {
	file       string
	args       []string
	stop       syscall.Signal      // signal for a graceful stop
	credential *syscall.Credential // nil for that of this process
}

// run starts a server of the system. Its log is in dir.
func (s *System) run(name, dir string, p program) error {
	n := &server{name: name, dir: dir, log: filepath.Join(dir, name+".log"), program: p, launch: (*exec.Cmd).Start}
	if s.hosts != nil {
		n.launch = s.hosts.Start[len(s.nodes)]
	}
	if err := n.start(); err != nil {
		return err
	}
	s.nodes = append(s.nodes, n)
	return nil
}

// start starts the process, or restarts it.
func (n *server) start() error {
	log, err := os.OpenFile(n.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return fmt.Errorf("create log of %s: %w", n.name, err)
	}
	defer log.Close() // the process has its own descriptor
	p := n.program
	n.process, n.exited = exec.Command(p.file, p.args...), make(chan struct{})
	n.process.Dir = n.dir
	n.process.Stdout, n.process.Stderr = log, log
	// An interrupt at the terminal must reach this program only, which then stops the
	// server. If this program is killed, Linux stops the server.
	n.process.SysProcAttr = stopWithParent(&syscall.SysProcAttr{Setpgid: true, Credential: p.credential}, p.stop)
	if err := n.launch(n.process); err != nil {
		return fmt.Errorf("start %s: %w", n.name, err)
	}
	go func() { // Stop waits for it
		n.waitErr = n.process.Wait()
		close(n.exited)
	}()
	return nil
}

// Pids returns the process ids of the servers, without their child processes.
func (s *System) Pids() []int {
	var pids []int
	for _, n := range s.nodes {
		pids = append(pids, n.process.Process.Pid)
	}
	return pids
}

// Ended returns an error if a server has ended without being stopped.
func (s *System) Ended() error {
	for _, n := range s.nodes {
		select {
		case <-n.exited:
			return fmt.Errorf("%s ended by itself: %v\n%s", n.name, n.waitErr, n.logTail())
		default:
		}
	}
	return nil
}

// Stop stops every server, and kills those that do not stop, with their child processes.
// It returns an error if a server had ended before. No connection may be in use.
func (s *System) Stop() error {
	for _, c := range s.shared {
		c.close()
	}
	var errs []error
	for _, n := range s.nodes {
		select {
		case <-n.exited:
			errs = append(errs, fmt.Errorf("%s had ended by itself: %v", n.name, n.waitErr))
		default:
			if err := n.process.Process.Signal(n.program.stop); err != nil && !errors.Is(err, os.ErrProcessDone) {
				errs = append(errs, fmt.Errorf("stop %s: %w", n.name, err))
			}
		}
	}
	limit := time.NewTimer(stopTimeout)
	defer limit.Stop()
	expired := false // from then on, servers are killed without waiting
	for _, n := range s.nodes {
		if !expired {
			select {
			case <-n.exited:
				continue
			case <-limit.C:
				expired = true
			}
		}
		_ = syscall.Kill(-n.process.Process.Pid, syscall.SIGKILL) // the whole process group
		<-n.exited
	}
	return errors.Join(errs...)
}

func (n *server) logTail() []byte { return LogTail(n.log) }

// LogTail returns the last lines of a log for an error message, 2 KiB at most. If it
// cannot read the file it returns that error.
func LogTail(file string) []byte {
	tail, err := os.ReadFile(file)
	if err != nil {
		return []byte(err.Error())
	}
	if len(tail) > logTailBytes {
		tail = tail[len(tail)-logTailBytes:]
		if _, rest, found := bytes.Cut(tail, []byte("\n")); found {
			tail = rest
		}
	}
	return tail
}
