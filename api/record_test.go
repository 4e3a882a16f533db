package api

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
)

// TestAResponseIsTheSameToNodesOfTheLastRelease records a response while a node of release 0.4.0
// may be asked next, and afterwards.
func TestAResponseIsTheSameToNodesOfTheLastRelease(t *testing.T) {
	old := newNodeAt(t, fsm.CallerLevel)
	s := newService(t, func(c *Config) { c.Cluster = old })
	s.node = old
	for i, want := range []string{`"headers":{"Location":["/a"]}`, `"headers":{"Location":["/a"],"Onced-May-Have-Run":["true"]}`} {
		level := fsm.CallerLevel + uint32(i)
		s.node.apply(&fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, RequestId: bytes.Repeat([]byte{byte(level)}, 16), Level: level})
		key := fmt.Sprint("/v1/keys/k", level)
		s.send("POST", key+"/claim", "").wants(201)
		s.send("POST", key+"/complete", fmt.Sprintf(`{"fence":%d,"response":{"status":405,"body":"","headers":{"Location":["/a"],"Onced-May-Have-Run":["true"]}}}`, s.node.Meta().Fence)).wants(200)
		if a := s.send("GET", key, ""); !strings.Contains(a.body, want) {
			t.Errorf("at feature level %d: %s", level, a.body)
		}
	}
}
