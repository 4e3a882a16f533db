package child

import (
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Session is a user's command, with all processes that it starts. The process group of Tether would not do:
// timeout(1) and shells with job control leave it, and its members stop when they read the terminal.
type Session struct {
	Exited chan struct{} // closed when the command itself has ended

	ids     map[int]bool // of its session, and of the sessions that its descendants have begun
	dismiss func()       // ends the guard
}

// StartSession starts cmd in a new session. Call End, also if cmd ends by itself. If this process dies
// before that, a guard kills the process group of cmd.
func StartSession(cmd *exec.Cmd) (*Session, error) {
	guard := exec.Command("/bin/sh", "-c", `read -r group || exit; read -r line; kill -s KILL -- "-$group"`)
	guard.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	pipe, err := guard.StdinPipe()
	if err == nil {
		err = guard.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start a shell: %w", err)
	}
	dismiss := func() {
		_ = pipe.Close()
		_ = guard.Wait() // its kill fails if nothing is left
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		dismiss()
		return nil, err
	}
	fmt.Fprintln(pipe, cmd.Process.Pid)
	s := &Session{Exited: make(chan struct{}), ids: map[int]bool{cmd.Process.Pid: true}, dismiss: dismiss}
	go func() {
		defer close(s.Exited)
		_ = cmd.Wait() // the exit status is in cmd.ProcessState
	}()
	return s, nil
}

// End sends SIGTERM to all processes of the command, kills those that are left after grace, and waits
// until they are gone. It misses a daemon that has both a session of its own and no parent anymore.
func (s *Session) End(grace time.Duration) error {
	defer s.dismiss()
	const killWithin = 30 * time.Second
	for began, signal := time.Now(), syscall.SIGTERM; time.Since(began) < grace+killWithin; {
		members, err := s.members()
		if err != nil {
			return fmt.Errorf("list the command's processes: %w", err)
		}
		if len(members) == 0 {
			return nil
		}
		for _, pid := range members {
			_ = syscall.Kill(pid, signal) // it may just have ended
		}
		time.Sleep(20 * time.Millisecond)
		if signal = 0; time.Since(began) > grace { // 0 sends nothing
			signal = syscall.SIGKILL
		}
	}
	return errors.New("some processes of the command cannot be killed")
}

// members returns the processes of the command.
func (s *Session) members() (pids []int, err error) {
	list := parentsByPS
	if runtime.GOOS == "linux" { // a container may lack ps
		list = parentsByProc
	}
	parents, err := list()
	sessions := map[int]int{}
	for pid := range parents {
		if id, err := unix.Getsid(pid); err == nil && id > 0 {
			sessions[pid] = id
		}
	}
	for known := 0; known < len(s.ids); { // until no further session turns up
		known, pids = len(s.ids), nil
		for pid, id := range sessions {
			if s.ids[id] || s.ids[sessions[parents[pid]]] {
				s.ids[id], pids = true, append(pids, pid)
			}
		}
	}
	return pids, err
}

// parentsByProc returns the parent of each process that is no zombie.
func parentsByProc() (map[int]int, error) {
	all, err := procfs.AllProcs()
	parents := map[int]int{}
	for _, p := range all {
		if stat, err := p.Stat(); err == nil && stat.State != "Z" {
			parents[p.PID] = stat.PPID
		}
	}
	return parents, err
}

// parentsByPS does the same without /proc.
func parentsByPS() (map[int]int, error) {
	out, err := exec.Command("ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "state=").Output()
	parents := map[int]int{}
	for line := range strings.Lines(string(out)) {
		var pid, parent int
		var state string
		if _, err := fmt.Sscan(line, &pid, &parent, &state); err == nil && state[0] != 'Z' {
			parents[pid] = parent
		}
	}
	return parents, err
}
