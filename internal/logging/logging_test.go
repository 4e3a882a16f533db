package logging

import (
	"bytes"
	"encoding/json"
	"errors"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
)

func TestAFieldOfTheJSONLogIsText(t *testing.T) {
	var out bytes.Buffer
	New(&out, "json", slog.LevelInfo).Info("event", "ahead", 1500*time.Millisecond, "peer", raft.Server{ID: "n1", Address: "a:1"},
		"from", netip.MustParseAddr("::1"), "error", errors.New("why"), "upstream", []string{"a", "b"}, "policy", fsm.OnLapse_BLOCK, "term", uint64(7), "healthy", true)
	var got map[string]any
	if err := json.Unmarshal(out.Bytes(), &got); err != nil {
		t.Fatalf("%v: %s", err, &out)
	}
	for field, want := range map[string]any{
		"level": "INFO", "msg": "event", "ahead": "1.5s", "peer": "{Suffrage:Voter ID:n1 Address:a:1}",
		"from": "::1", "error": "why", "upstream": "[a b]", "policy": "BLOCK", "term": 7.0, "healthy": true,
	} {
		if got[field] != want {
			t.Errorf("%s is %#v, want %#v", field, got[field], want)
		}
	}
}
