// Package logging has the log of a node or gateway: its two formats, and a queue that keeps a blocked
// log output from blocking the process.
package logging

import (
	"fmt"
	"io"
	"log/slog"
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
