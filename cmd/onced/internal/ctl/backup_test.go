package ctl

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"
)

// slowly is a response whose bytes arrive one by one.
type slowly struct {
	each time.Duration
	left int
}

func (s *slowly) Read(b []byte) (int, error) {
	if s.left == 0 {
		return 0, io.EOF
	}
	s.left--
	time.Sleep(s.each)
	return copy(b, "x"), nil
}

func TestABackupMayTakeLongerThanItsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		late := time.AfterFunc(time.Minute, func() { cancel(context.DeadlineExceeded) })
		defer late.Stop()
		read, err := io.ReadAll(&timeoutReader{from: &slowly{59 * time.Second, 100}, ctx: ctx, timer: late, timeout: time.Minute})
		if err != nil || len(read) != 100 || ctx.Err() != nil {
			t.Errorf("%d bytes came: %v, %v", len(read), err, context.Cause(ctx))
		}
	})
}

// A pipe to an upload stalls for ten times --timeout.
func TestASlowOutputIsNotASilentNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		late := time.AfterFunc(time.Minute, func() { cancel(context.DeadlineExceeded) })
		defer late.Stop()
		node := io.MultiReader(&slowly{time.Second, 2}, iotest.ErrReader(io.ErrUnexpectedEOF))
		r := &timeoutReader{from: node, ctx: ctx, timer: late, timeout: time.Minute}
		for range 2 {
			if _, err := r.Read(make([]byte, 1)); err != nil || ctx.Err() != nil {
				t.Fatalf("the backup ends: %v, %v", err, context.Cause(ctx))
			}
			time.Sleep(10 * time.Minute)
		}
		if _, err := r.Read(make([]byte, 1)); err == nil || !strings.Contains(err.Error(), "output was not read for 10m0s") {
			t.Errorf("when the node gives up, the error is %v", err)
		}
	})
}
