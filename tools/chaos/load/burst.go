package load

import (
	"context"
	"encoding/hex"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// A node holds 32 MiB of large bodies at a time, and lets further requests wait. A burst exceeds that
// budget: 12 keys, each with 4 slow clients, send one node 48 bodies of 900 KB, which are 43 MB.
//
// The calls are spread over many keys because the search for a linearization can take twice as long for
// each concurrent call on one key. The keys expire soon, and the resources are deleted, so that a long run
// fills no disk.
const (
	burstBytes    = 43_000_000
	clientsPerKey = 4
	largeBody     = 900_000 // the API takes up to 1 MiB
	largeResponse = 500_000 // a gateway records up to 512 KiB
	// stallFor is how long a slow client stalls, so that the bodies of a burst are in flight together.
	stallFor = 500 * time.Millisecond
)

// BurstKinds is how many kinds of bursts there are.
const BurstKinds = 3

// Burst sends burst number n, and waits for its end. Bursts take turns: uploads to POST /create, replays of
// the Key API, and replays of the gateway. After each such round, the next node gets them.
func (l *Load) Burst(ctx context.Context, n int) {
	node := l.cfg.Nodes[n/BurstKinds%len(l.cfg.Nodes)]
	prepare, size := (*script).prepareLargeCreate, largeBody
	switch {
	case n%BurstKinds == 1:
		prepare = (*script).prepareLargeClaim
	case n%BurstKinds == 2 && node.Gateway != "":
		prepare, size = (*script).prepareLargePost, largeResponse
	}
	scripts := make([]*script, burstBytes/size/clientsPerKey+1)
	calls := make([]callBuilder, len(scripts))
	concurrently(len(scripts), func(i int) {
		scripts[i] = l.newResourceScript(ctx, l.cfg.Scripts)
		calls[i] = prepare(scripts[i])
	})
	concurrently(len(scripts), func(i int) {
		s := scripts[i]
		concurrently(clientsPerKey, func(int) { s.callAt(node, slowly(calls[i])) })
		if c := s.callWithRetries(calls[i]); c.Kind == history.Create && c.OK() {
			s.callWithRetries(s.resource(c.Response.Resource))
			s.callWithRetries(s.deleteResource(c.Response.Resource))
		}
		l.rememberScript(s)
	})
}

// prepareLargeCreate returns a create with a large body.
func (s *script) prepareLargeCreate() callBuilder {
	s.pad = filler(largeBody, s.chance.uint64())
	s.data = s.newData("", "a")
	return s.create(s.data, "a", "")
}

// prepareLargeClaim records a large response, and returns the claim that replays it.
func (s *script) prepareLargeClaim() callBuilder {
	s.kind, s.policy, s.lease, s.pad = history.Claim, history.Block, 3*time.Second, filler(largeBody, s.chance.uint64())
	claim := s.claim("a", "", 0)
	if c := s.callWithRetries(claim); c.Response != nil && c.Response.Status == http.StatusCreated {
		s.recordWork(c, history.Responded)
		response := s.response(s.chance.uint64())
		s.callWithRetries(s.write(history.Complete, c.Response.Fence, &response))
	}
	return claim
}

// prepareLargePost sends a request that the service responds to with a large body, and returns that request.
func (s *script) prepareLargePost() callBuilder {
	s.kind, s.policy, s.tenant, s.ttl, s.lease = history.Gateway, history.Retry, "tenant-0", retryTTL, retryLease
	post := s.post("a", moodLarge)
	s.callWithRetries(post)
	return post
}

// filler returns size bytes of text, of which a sixteenth is random. So it is stored compressed, but not as nothing.
func filler(size int, seed uint64) string {
	chance := rand.New(rand.NewPCG(seed, 0))
	random := make([]byte, size/32)
	for i := range random {
		random[i] = byte(chance.Uint32())
	}
	return hex.EncodeToString(random) + strings.Repeat("x", size-2*len(random))
}

// slowly makes a call that of a slow client.
func slowly(build callBuilder) callBuilder {
	return func(node Node) (*history.Call, request) {
		c, r := build(node)
		r.slow = true
		return c, r
	}
}

// stall is an empty reader that takes its time.
type stall struct{}

func (stall) Read([]byte) (int, error) {
	time.Sleep(stallFor)
	return 0, io.EOF
}
