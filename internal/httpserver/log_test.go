package httpserver

import (
	"bytes"
	"log/slog"
	"net/http"
	"strings"
	"testing"
)

func TestALogLineHasTheTraceOfItsRequest(t *testing.T) {
	const id, span = "4bf92f3577b34da6a3ce929d0e0e4736", "-00f067aa0ba902b7-01"
	for name, tc := range map[string]struct {
		header string
		traced bool
	}{
		"version 00":               {"00-" + id + span, true},
		"a later version":          {"01-" + id + span + "-more", true},
		"none":                     {"", false},
		"version 00 with more":     {"00-" + id + span + "-more", false},
		"version ff":               {"ff-" + id + span, false},
		"an id of zeros":           {"00-" + strings.Repeat("0", 32) + span, false},
		"an id in upper case":      {"00-" + strings.ToUpper(id) + span, false},
		"an id that is too short":  {"00-" + id[1:] + span, false},
		"what would forge a field": {"00-" + id + span + "\" level=ERROR", false},
	} {
		t.Run(name, func(t *testing.T) {
			var log bytes.Buffer
			r := &http.Request{Header: http.Header{"Traceparent": {tc.header}}}
			Traced(slog.New(slog.NewTextHandler(&log, nil)), r).Info("m")
			if has := strings.Contains(log.String(), "trace_id="+id+"\n"); has != tc.traced || strings.Contains(log.String(), "trace_id") != tc.traced {
				t.Errorf("traced: %v, want %v: %s", has, tc.traced, &log)
			}
		})
	}
}
