// Package console has what all commands of onced share: their streams, text that is safe for a
// terminal, and the limits of some flags.
package console

import (
	"context"
	"errors"
	"fmt"
	"io"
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

// Printf prints to Stdout.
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
