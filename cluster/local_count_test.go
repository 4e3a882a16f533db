package cluster

import (
	"testing"
	"time"

	"github.com/onced/onced/fsm"
)

func TestAReusedKeyIsNotCountedAsAReplay(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, nil)
	claim := claimOf("k", "", time.Minute, fsm.OnLapse_RETRY)
	claim.Ttl = time.Hour.Milliseconds()
	c.complete(0, "k", c.begin(0, claim, 0, fsm.Code_GRANTED).Record.Fence, "x")
	other := claimOf("k", "", time.Minute, fsm.OnLapse_RETRY)
	other.Fingerprint = []byte("another request")
	if o := c.nodes[0].Replay(other); o.GetCode() != fsm.Code_KEY_REUSED {
		t.Fatalf("the node's own state gives %v", o)
	}
	if n := counted(t, c.nodes[0].met.localReplays); n != 0 {
		t.Errorf("%v replays are counted", n)
	}
}
