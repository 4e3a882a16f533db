package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	throttleEvery  = 2 * time.Millisecond
	throttlePeriod = 100 * time.Millisecond // as in Linux's own CPU limits
	// maxStop is the longest stop of a node that does not distort a measurement. Only a busy machine causes longer ones.
	maxStop = 350 * time.Millisecond
)

// throttleCommand limits the CPU time of processes, without root or control groups. It is a process of its own,
// because among thousands of callers a goroutine would wake too late. When its standard input closes, it lets all
// processes run again, and prints the longest stop.
//
// A process earns credit as time passes, and is stopped while it owes some. It saves or owes at most its share of
// throttlePeriod. With 0.15 cores:
//
//	 0 ms  a node has saved 15 ms, and gets busy
//	18 ms  it has used 18 ms and earned 2.7 ms, so it owes 0.3 ms: SIGSTOP
//	40 ms  it has 3 ms again, a fifth of what it may save: SIGCONT
type throttleCommand struct {
	Cores float64 `arg:""`
	PIDs  []int   `arg:"" name:"pids"`
}

func (c *throttleCommand) Run(ctx context.Context, to streams) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
	var all []*throttled
	for _, pid := range c.PIDs {
		used, err := cpuTime(pid)
		if err != nil {
			return err
		}
		all = append(all, &throttled{pid: pid, cores: c.Cores, used: used, seenAt: time.Now()})
		defer syscall.Kill(pid, syscall.SIGCONT)
	}
	var longest time.Duration
	for ; ctx.Err() == nil; time.Sleep(throttleEvery) {
		for _, p := range all {
			if !p.stoppedAt.IsZero() {
				longest = max(longest, time.Since(p.stoppedAt))
			}
			if err := p.step(); err != nil {
				return err
			}
		}
	}
	_, err := fmt.Fprintln(to.out, longest)
	return err
}

// throttled is the account of one process.
type throttled struct {
	pid          int
	cores        float64
	used, credit time.Duration // CPU time
	seenAt       time.Time
	stoppedAt    time.Time // zero while it runs
}

// step updates the account, and stops or continues the process.
func (p *throttled) step() error {
	used, err := cpuTime(p.pid)
	if err != nil {
		return err
	}
	now := time.Now()
	share := func(of time.Duration) time.Duration { return time.Duration(p.cores * float64(of)) }
	most := share(throttlePeriod)
	p.credit = max(-most, min(most, p.credit+share(now.Sub(p.seenAt))-(used-p.used)))
	p.used, p.seenAt = used, now
	switch runs := p.stoppedAt.IsZero(); {
	case runs && p.credit < 0:
		p.stoppedAt = now
		return syscall.Kill(p.pid, syscall.SIGSTOP)
	case !runs && p.credit > most/5:
		p.stoppedAt = time.Time{}
		return syscall.Kill(p.pid, syscall.SIGCONT)
	}
	return nil
}

// cpuTime returns the CPU time of a process on Linux. /proc has it only in steps of 10 ms (treeTime).
func cpuTime(pid int) (time.Duration, error) {
	clock := int32(^pid<<3 | 2) // what clock_getcpuclockid(3) returns
	var t unix.Timespec
	if err := unix.ClockGettime(clock, &t); err != nil {
		return 0, fmt.Errorf("read CPU time of process %d, which may have ended: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}

// startThrottle starts this program as throttleCommand. stop ends it, and returns the longest stop of a process.
func startThrottle(cores float64, pids []int) (stop func() (time.Duration, error), err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	command := exec.Command(self, "throttle", fmt.Sprint(cores))
	for _, pid := range pids {
		command.Args = append(command.Args, strconv.Itoa(pid))
	}
	var out, complaints bytes.Buffer
	command.Stdout, command.Stderr = &out, &complaints
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // Linux shares the CPU among sessions, so it need not wait behind the callers
	input, err := command.StdinPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start the CPU limit: %w", err)
	}
	return func() (time.Duration, error) {
		if err := errors.Join(input.Close(), command.Wait()); err != nil {
			return 0, fmt.Errorf("the CPU limit has failed: %w: %s", err, &complaints)
		}
		return time.ParseDuration(strings.TrimSpace(out.String()))
	}, nil
}
