package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// chargePath is the path of the service, which responds at once.
	chargePath = "/charges"
	// callerPath is where the service says who a caller is.
	callerPath = "/me"
	// outcomePath is where it responds to outcome checks.
	outcomePath = "/charges/outcome"
	// sizeHeader asks it for a response of that many bytes, as from a service with a ledger.
	sizeHeader = "X-Response-Bytes"
	// receiptField begins the member that fills such a response.
	receiptField = `,"receipt":"`

	upstreamStartTimeout = 10 * time.Second
	upstreamStopTimeout  = 5 * time.Second
	maxCharge            = 1 << 20
	upstreamIdleTime     = time.Minute
)

// upstreamCommand is the service behind the gateway, as a process of its own. It prints
// its address, and ends when its standard input is closed. So it never outlives the
// process that started it.
type upstreamCommand struct{}

// Run serves until the input or ctx ends.
func (upstreamCommand) Run(ctx context.Context, to streams) error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return fmt.Errorf("listen: %w", err)
	}
	server := &http.Server{Handler: new(charges), ReadHeaderTimeout: upstreamStartTimeout, IdleTimeout: upstreamIdleTime}
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	stdinClosed := make(chan struct{})
	go func() { // ends with the process at the latest
		defer close(stdinClosed)
		_, _ = io.Copy(io.Discard, os.Stdin) // an error is an end as well
	}()
	if _, err := fmt.Fprintln(to.out, listener.Addr()); err != nil {
		return errors.Join(fmt.Errorf("say where: %w", err), server.Close())
	}
	select {
	case err := <-served:
		return fmt.Errorf("serve: %w", err)
	case <-stdinClosed:
	case <-ctx.Done():
	}
	err = server.Close()
	<-served
	return err
}

// charges is the service. Each request creates a charge. The response has the same form as
// that of a node's POST /create, so one function checks both.
type charges struct{ made atomic.Int64 }

func (c *charges) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == callerPath {
		_, _ = io.WriteString(w, `{"sub":"7","id":7}`) // the client may be gone
		return
	}
	if r.URL.Path == outcomePath { // no request of the load is interrupted, so this is a probe
		w.Header().Set("Onced-Ledger", "200")
		w.Header().Set("Onced-Fence", r.Header.Get("Onced-Fence"))
		w.Header().Set("Onced-Outcome", "none")
		return
	}
	data, err := io.ReadAll(io.LimitReader(r.Body, maxCharge))
	if err != nil || r.Method != http.MethodPost || r.URL.Path != chargePath {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	response := fmt.Appendf(nil, `{"id":"%036d","data":%s}`, c.made.Add(1), data)
	if size, err := strconv.Atoi(r.Header.Get(sizeHeader)); err == nil && size <= maxCharge {
		response = append(response[:len(response)-len("}")], receiptField...)
		response = append(appendRandomText(slices.Grow(response, max(0, size)), size-len(response)-len(`"}`)), `"}`...)
		w.Header().Set("Onced-Ledger", "201")
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(response)))
	w.WriteHeader(http.StatusCreated)
	_, _ = w.Write(response) // the client may be gone
}

// upstream is the running service, as its parent process sees it.
type upstream struct {
	addr    string
	process *exec.Cmd
	input   io.Closer
}

// startUpstream starts this program as the service.
func startUpstream(ctx context.Context) (*upstream, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	u := &upstream{process: exec.Command(self, "upstream")}
	// An interrupt at the terminal must reach this program only, which then stops the
	// service.
	u.process.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	u.process.Stderr = os.Stderr
	if u.input, err = u.process.StdinPipe(); err != nil {
		return nil, fmt.Errorf("make input of service: %w", err)
	}
	out, err := u.process.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("make output of service: %w", err)
	}
	if err := u.process.Start(); err != nil {
		return nil, fmt.Errorf("start service: %w", err)
	}
	limit, cancel := context.WithTimeout(ctx, upstreamStartTimeout)
	defer cancel()
	defer context.AfterFunc(limit, func() { _ = u.process.Process.Kill() })() // ends the read below
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		return nil, errors.Join(fmt.Errorf("hear where the service listens: %w", err), context.Cause(limit), u.stop())
	}
	u.addr = strings.TrimSuffix(line, "\n")
	return u, nil
}

// stop ends the process, and waits for it.
func (u *upstream) stop() error {
	_ = u.input.Close() // fails if the service has ended
	kill := time.AfterFunc(upstreamStopTimeout, func() { _ = u.process.Process.Kill() })
	defer kill.Stop()
	if err := u.process.Wait(); err != nil {
		return fmt.Errorf("service ended with %w", err)
	}
	return nil
}
