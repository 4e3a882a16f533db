// Package logging has the log of a node or gateway: its two formats, and a queue that keeps a blocked
// log output from blocking the process.
package logging

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// New returns a logger for the format text or json.
func New(w io.Writer, format string, level slog.Leveler) *slog.Logger {
	if format == "json" {
		return slog.New(slog.NewJSONHandler(w, &slog.HandlerOptions{Level: level, ReplaceAttr: asText}))
	}
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: level}))
}

// asText turns all values except numbers and booleans into strings, as the text format does. Log
// search engines need one type for each field, and a duration in nanoseconds is hard to read.
func asText(_ []string, a slog.Attr) slog.Attr {
	switch a.Value.Kind() {
	case slog.KindDuration:
		a.Value = slog.StringValue(a.Value.Duration().String())
	case slog.KindAny:
		a.Value = slog.StringValue(fmt.Sprintf("%+v", a.Value.Any()))
	}
	return a
}

const (
	maxQueuedLines, maxQueuedBytes = 4096, 1 << 20
	// flushTimeout is how long a process that ends waits until its log is written.
	flushTimeout = time.Second
)

// DroppedLines counts the lines that any Queue has dropped.
var DroppedLines = prometheus.NewCounter(prometheus.CounterOpts{
	Name: "onced_log_lines_dropped_total", Help: "Log lines dropped because the log output was blocked or could not be written.",
})

// Queue is the log of a node or gateway. Write never blocks: it puts the line into a queue, and
// one goroutine writes the queue to the real log.
//
// For example, a terminal is paused with Ctrl-S. The next 4,096 lines wait in the queue, or the
// next 1 MiB if the lines are long. The 400 lines after that are dropped. When the terminal
// continues, it shows the queue, and then a line that says that 400 are missing.
type Queue struct {
	to      io.Writer
	lines   chan []byte   // nil ends the queue
	bytes   atomic.Int64  // the size of the lines in the queue
	missing atomic.Int64  // dropped lines that the log has not mentioned yet
	ended   chan struct{} // closed when writeOut has returned
}

// NewQueue returns a Queue that writes to the real log, until Close.
func NewQueue(to io.Writer) *Queue {
	q := &Queue{to: to, lines: make(chan []byte, maxQueuedLines), ended: make(chan struct{})}
	go q.writeOut()
	return q
}

// Write implements io.Writer for one line. It returns no error, as the process continues without
// its log.
func (q *Queue) Write(line []byte) (int, error) {
	size := int64(len(line))
	if q.bytes.Add(size) <= maxQueuedBytes {
		select {
		case q.lines <- bytes.Clone(line):
			return len(line), nil
		default:
		}
	}
	q.bytes.Add(-size)
	q.drop()
	return len(line), nil
}

func (q *Queue) drop() {
	q.missing.Add(1)
	DroppedLines.Inc()
}

func (q *Queue) writeOut() {
	defer close(q.ended)
	for line := range q.lines {
		if line == nil {
			return
		}
		_, err := q.to.Write(line)
		q.bytes.Add(-int64(len(line)))
		if err != nil {
			q.drop()
		} else if len(q.lines) == 0 {
			q.reportMissing(line)
		}
	}
}

// reportMissing logs how many lines were dropped, in the format of the last line.
func (q *Queue) reportMissing(lastLine []byte) {
	lines := q.missing.Swap(0)
	if lines == 0 {
		return
	}
	format := "text"
	if lastLine[0] == '{' {
		format = "json"
	}
	New(q.to, format, slog.LevelWarn).Warn("log lines were dropped: the log output was blocked or could not be written", "lines", lines)
}

// Close waits until the queue is written, but no longer than flushTimeout.
func (q *Queue) Close() {
	timeout := time.After(flushTimeout)
	select {
	case q.lines <- nil:
	case <-timeout:
		return
	}
	select {
	case <-q.ended:
	case <-timeout:
	}
}
