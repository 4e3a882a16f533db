// Package console has what all commands of onced share: their streams, text that is safe for a
// terminal, and the limits of some flags.
package console

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"
)

// Session is what the process gives to a command.
type Session struct {
	Ctx            context.Context
	Stdin          io.Reader
	Stdout, Stderr io.Writer // for text: see TextWriter
	RawStdout      io.Writer // for backups
}

func (s *Session) Printf(format string, args ...any) error {
	_, err := fmt.Fprintf(s.Stdout, format, args...)
	return err
}

// ErrInterrupted is the error of a command that a signal has ended.
var ErrInterrupted = errors.New("interrupted")

// Interruptible runs f, which takes no context. It gives up a second after ctx has ended, so that a
// signal stops the process also while it reads a huge file of settings, or waits for a pipe.
func Interruptible(ctx context.Context, f func() error) error {
	done := make(chan error, 2)
	go func() { done <- f() }()
	giveUp := func() { done <- ErrInterrupted }
	defer context.AfterFunc(ctx, func() { time.AfterFunc(time.Second, giveUp) })()
	return <-done
}

// OneLine returns the text of err in one line, with ";" instead of line breaks.
func OneLine(err error) string {
	return strings.Join(strings.FieldsFunc(err.Error(), func(r rune) bool { return r == '\n' || r == '\r' }), "; ")
}

var usualPort = map[string]string{ // suggested in error messages
	"--nodes": "8001", "--http-addr": "8001", "--raft-addr": "7001", "--gateway-addr": "9001", "--listen": "9001", "--metrics-addr": "9101",
}

// IsBeyondLoopback reports whether addr is anything but a loopback address. flag is for errors.
func IsBeyondLoopback(flag, addr string) (bool, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return false, fmt.Errorf("%s %q is not host:port, such as 127.0.0.1:%s", flag, addr, usualPort[flag])
	}
	if _, err := net.LookupPort("tcp", port); err != nil {
		return false, fmt.Errorf("%s %q has no valid port", flag, addr)
	}
	return host != "localhost" && !net.ParseIP(host).IsLoopback(), nil
}
