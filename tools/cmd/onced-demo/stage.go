package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/onced/onced/tools/internal/child"
	"github.com/onced/onced/tools/internal/wait"
)

// stage has the processes of the demo: a payment service, the payment provider that it calls, and
// three nodes and three gateways, which scripts/cluster starts. They are in one process group, and
// have their files in one directory.
//
// The cleaner is a shell process that waits until the demo ends, even by a crash. Then it kills the
// group and removes the directory.
type stage struct {
	root    string // of the repository
	dir     string
	base    int          // the first port: that of the page
	page    net.Listener // on that port
	group   int          // the process group; 0 until the first process has made one
	cleaner *exec.Cmd
	alive   io.Closer // the cleaner's stdin: closing it starts the cleanup
	service *exec.Cmd // the payment service
}

// The ports, counted from stage.base. Node N (1 to 3) has nodePorts+N, and so on.
const (
	portsUsed    = 12
	nodePorts    = 0
	raftPorts    = 3
	gatewayPorts = 6
	servicePort  = 10
	providerPort = 11
)

const (
	startTimeout = time.Minute
	// prefillTime is how long new nodes fill their log files in advance, which delays commits.
	prefillTime = 1500 * time.Millisecond
	// cleanerScript gets the process group as $1 and the directory as $2. Its read returns when the
	// demo closes the cleaner's stdin, or dies.
	cleanerScript = `trap '' HUP INT TERM
read -r _
kill -KILL -- "-$1" 2>/dev/null
for _ in {1..50}; do rm -rf "$2" && exit; sleep 0.1; done
exit 1`
)

// startStage starts everything. After an error no process or file is left.
func startStage(ctx context.Context) (s *stage, err error) {
	program, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	s = &stage{root: filepath.Dir(filepath.Dir(program))} // the program is in bin/
	if err := s.takePorts(); err != nil {
		return nil, err
	}
	if s.dir, err = os.MkdirTemp("", "onced-demo-"); err != nil {
		return nil, errors.Join(err, s.page.Close())
	}
	provider, err := s.start("processor")
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(s.dir))
	}
	s.group = provider.Process.Pid
	s.cleaner = exec.Command("bash", "-c", cleanerScript, "cleaner", strconv.Itoa(s.group), s.dir)
	s.cleaner.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // it outlives the terminal
	if s.alive, err = s.cleaner.StdinPipe(); err == nil {
		err = s.cleaner.Start()
	}
	if err != nil {
		return nil, errors.Join(err, provider.Process.Kill(), os.RemoveAll(s.dir))
	}
	if s.service, err = s.start(); err == nil { // without arguments, it is the payment service
		err = errors.Join(s.awaitPort(ctx, servicePort), s.awaitPort(ctx, providerPort), s.up(ctx))
	}
	if err != nil {
		return nil, errors.Join(err, s.remove())
	}
	_ = wait.For(ctx, prefillTime)
	return s, nil
}

// takePorts finds ports in a row that are free, and listens on the first.
func (s *stage) takePorts() error {
	const first, last = 8100, 9800
	for s.base = first; s.base < last; s.base += 20 {
		if s.page = s.tryPorts(); s.page != nil {
			return nil
		}
	}
	return fmt.Errorf("there are no %d free ports in a row from %d to %d", portsUsed, first, last)
}

// tryPorts returns a listener on the port s.base, or nil if one of the stage's ports is in use.
func (s *stage) tryPorts() net.Listener {
	for port := portsUsed - 1; ; port-- {
		l, err := net.Listen("tcp", s.addr(port))
		if err != nil {
			return nil
		}
		if port == 0 {
			return l
		}
		l.Close()
	}
}

func (s *stage) addr(port int) string { return fmt.Sprintf("127.0.0.1:%d", s.base+port) }

// command prepares a program of the stage, which does not see the settings of the user's shell.
func (s *stage) command(name string, args ...string) *exec.Cmd {
	c := exec.Command(filepath.Join(s.root, name), args...)
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: s.group}
	c.Env = child.EnvWithoutSettings()
	if binary := os.Getenv("ONCED_CLUSTER_BINARY"); binary != "" {
		c.Env = append(c.Env, "ONCED_CLUSTER_BINARY="+binary)
	}
	// The demo cuts no power, so the databases need not sync.
	database := func(name string) string { return "file:" + filepath.Join(s.dir, name) + "?_pragma=synchronous(off)" }
	c.Env = append(c.Env,
		"PAYMENTS_ADDR="+s.addr(servicePort), "PAYMENTS_DB="+database("payments.db"),
		"PROCESSOR_ADDR="+s.addr(providerPort), "PROCESSOR_DB="+database("processor.db"),
		"ONCED_CLUSTER_DIR="+filepath.Join(s.dir, "cluster"), "ONCED_UPSTREAM=http://"+s.addr(servicePort),
		"ONCED_SERVICE=payments", "ONCED_CLUSTER_FLAGS=--gateway-settle=/charges/outcome --gateway-namespace=shared",
		fmt.Sprint("ONCED_HTTP_BASE=", s.base+nodePorts), fmt.Sprint("ONCED_RAFT_BASE=", s.base+raftPorts), fmt.Sprint("ONCED_GATEWAY_BASE=", s.base+gatewayPorts))
	return c
}

// start starts the payment service, or with "processor", the payment provider that it calls. Both run
// until they are killed.
func (s *stage) start(args ...string) (*exec.Cmd, error) {
	c := s.command("bin/payments", args...)
	if err := c.Start(); err != nil {
		return nil, fmt.Errorf("start the payment service: %w", err)
	}
	go func() { _ = c.Wait() }()
	return c, nil
}

func (s *stage) awaitPort(ctx context.Context, port int) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", s.addr(port))
		if err == nil {
			return c.Close()
		}
		if wait.For(ctx, 10*time.Millisecond) != nil {
			return fmt.Errorf("start the payment service: %w", err)
		}
	}
}

// up starts the nodes and gateways that do not run.
func (s *stage) up(ctx context.Context) error {
	c := s.command("scripts/cluster", "up")
	var output bytes.Buffer
	c.Stdout, c.Stderr = &output, &output
	if err := c.Start(); err != nil {
		return fmt.Errorf("start the cluster: %w", err)
	}
	defer context.AfterFunc(ctx, func() { _ = c.Process.Kill() })()
	if err := c.Wait(); err != nil {
		return fmt.Errorf("start the cluster: %w\n%s", err, output.Bytes())
	}
	return nil
}

// signal sends a signal to a node.
func (s *stage) signal(node string, signal syscall.Signal) error {
	text, err := os.ReadFile(filepath.Join(s.dir, "cluster", node+".pid"))
	if err != nil {
		return err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || pid <= 1 {
		return fmt.Errorf("%s has the process id %q", node, text)
	}
	return syscall.Kill(pid, signal)
}

// remove ends all processes and removes their files.
func (s *stage) remove() error {
	if err := errors.Join(s.alive.Close(), s.cleaner.Wait()); err != nil {
		return fmt.Errorf("remove %s: %w", s.dir, err)
	}
	return nil
}
