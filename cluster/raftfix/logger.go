package raftfix

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/onced/onced/internal/loglimit"
)

const repeatAfter = 30 * time.Second

// Logger returns raft's logger. Raft logs every connection and election in detail, and each
// failure to reach a peer as an error. So its errors are logged at level info, each at most once in
// repeatAfter, and everything else at level debug, except leaseExpired.
func Logger(l *slog.Logger) hclog.Logger {
	return logger{hclog.NewNullLogger(), l, loglimit.New(repeatAfter)}
}

// logger has the methods that raft calls. The embedded Logger has the others, and logs nothing.
type logger struct {
	hclog.Logger
	log    *slog.Logger
	errors *loglimit.Limiter
}

func (l logger) With(args ...any) hclog.Logger {
	l.log = l.log.With(args...)
	return l
}

func (l logger) Debug(msg string, args ...any) { l.say(slog.LevelDebug, msg, args) }
func (l logger) Info(msg string, args ...any)  { l.say(slog.LevelDebug, msg, args) }

// leaseExpired is raft's warning when a leader steps down. Nothing else explains the election that follows.
const leaseExpired = "failed to contact quorum of nodes, stepping down"

func (l logger) Warn(msg string, args ...any) {
	if msg == leaseExpired && l.errors.Allow(msg) {
		l.log.Warn("this node steps down as the leader, as no quorum has responded in time. If the other nodes are running, " +
			"check this node's disk, the network and the hosts' CPU load, or set --raft-profile wan")
		return
	}
	l.say(slog.LevelDebug, msg, args)
}

func (l logger) Error(msg string, args ...any) {
	level := slog.LevelDebug
	if l.errors.Allow(msg) {
		level = slog.LevelInfo
	}
	l.say(level, msg, args)
}

func (l logger) say(level slog.Level, msg string, args []any) {
	if !l.log.Enabled(context.Background(), level) {
		return
	}
	// Raft may pass a format string with its arguments as one value, which slog does not know.
	for i, v := range args {
		if f, ok := v.(hclog.Format); ok && len(f) > 0 {
			args[i] = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
	}
	l.log.Log(context.Background(), level, "raft: "+msg, args...)
}
