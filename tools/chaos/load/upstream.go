package load

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/gateway"
	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/internal/wait"
)

// This file has the service behind the gateways (Upstream), and the routes that lead to it.

// The gateway has a route for each on-lapse policy. Requests to /block/… block their key if the
// outcome is unknown. Requests to /retry/… may run again.
const (
	blockTTL, retryTTL     = time.Hour, 6 * time.Second
	blockLease, retryLease = 2 * time.Second, time.Second
	upstreamTimeout        = 4 * time.Second
)

// Routes returns the routes of the gateway that each node runs.
func Routes() []gateway.Route {
	route := func(policy string, ttl, lease time.Duration) gateway.Route {
		return gateway.Route{Path: "/" + policy + "/{rest}",
			OnLapse: policy, TTL: ttl, Lease: lease, Timeout: upstreamTimeout, Namespace: "authorization"}
	}
	return []gateway.Route{route(history.Block, blockTTL, blockLease), route(history.Retry, retryTTL, retryLease)}
}

// NodeConfig returns Routes as a configuration file.
func NodeConfig() string {
	var b strings.Builder
	b.WriteString("namespace: authorization\nroutes:\n")
	for _, r := range Routes() {
		fmt.Fprintf(&b, "  - path: %q\n    on-lapse: %s\n    ttl: %v\n    lease: %v\n    timeout: %v\n    namespace: %q\n",
			r.Path, r.OnLapse, r.TTL, r.Lease, r.Timeout, r.Namespace)
	}
	return b.String()
}

// gatewayNamespace returns the namespace of a tenant's keys, as the gateway derives it from the
// Authorization header.
func gatewayNamespace(tenant string) string {
	sum := sha256.Sum256([]byte("Bearer " + tenant))
	return "authorization:" + hex.EncodeToString(sum[:16])
}

// tenantOf returns the tenant of a request. Clients vary the spelling of "Bearer", so it takes
// the last word.
func tenantOf(r *http.Request) string {
	authorization := r.Header.Get("Authorization")
	return authorization[strings.LastIndexByte(authorization, ' ')+1:]
}

// A mood says how the upstream misbehaves. The client names it in moodHeader. Without one, the response is 201.
const (
	moodSlow     = "slow"     // takes longer than the lease of /retry, which must be renewed
	moodBroken   = "broken"   // breaks off in the middle of the response
	moodDeclines = "declines" // 503 with Retry-After: nothing was done
	moodLarge    = "large"    // responds with largeResponse bytes
	moodFails    = "fails"    // 500, which is recorded unless the route retries
)

// Upstream is the service behind the gateways. It records every request that reaches it as an effect:
// work that was done under a claim. Effects go into the history, the record of the run that is checked
// afterwards. So the check can see whether a request ran twice.
type Upstream struct {
	history  *history.Writer
	clock    func() history.Nano
	server   *http.Server
	served   sync.WaitGroup
	closing  context.Context // ends at Close, and cuts slow requests short
	close    context.CancelFunc
	requests atomic.Int64 // their number makes each response differ from all others
}

// StartUpstream serves on the listener until Close.
func StartUpstream(on net.Listener, to *history.Writer, clock func() history.Nano) *Upstream {
	u := &Upstream{history: to, clock: clock}
	u.closing, u.close = context.WithCancel(context.Background())
	u.server = &http.Server{Handler: u, ReadHeaderTimeout: 10 * time.Second}
	u.served.Go(func() { _ = u.server.Serve(on) })
	return u
}

// Close ends all requests, and waits up to 5 s for them.
func (u *Upstream) Close() {
	u.close()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := u.server.Shutdown(ctx); err != nil {
		_ = u.server.Close()
	}
	u.served.Wait()
}

// ServeHTTP records the request as an effect, and responds in the mood that the request
// names.
func (u *Upstream) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	begin := u.clock()
	_, _ = io.Copy(io.Discard, r.Body)
	count := int(u.requests.Add(1))
	effect := &history.Effect{
		Where: "upstream", Namespace: gatewayNamespace(tenantOf(r)), Key: unquoted(r.Header.Get("Idempotency-Key")),
		Policy: strings.Split(r.URL.Path, "/")[1], Begin: begin, Result: history.Responded,
	}
	effect.Call, _ = strconv.ParseUint(r.Header.Get(callHeader), 10, 64)
	effect.Fence, _ = strconv.ParseUint(r.Header.Get("Onced-Fence"), 10, 64)
	effect.Attempt, _ = strconv.Atoi(r.Header.Get("Onced-Attempt"))
	mood := r.Header.Get(moodHeader)
	if mood == moodSlow {
		u.sleep(3 * retryLease / 2)
	}
	status := http.StatusCreated
	switch mood {
	case moodDeclines:
		effect.Result = history.Declined
		w.Header().Set("Retry-After", "1")
		status = http.StatusServiceUnavailable
	case moodFails:
		status = http.StatusInternalServerError
		if effect.Policy == history.Retry { // on such a route, the gateway releases the key after a 500
			effect.Result = history.Declined
		}
	case moodBroken:
		effect.Result, effect.End = history.Broken, u.clock()
		u.history.Effect(effect)
		w.Header().Set("Content-Length", "1000")
		w.WriteHeader(http.StatusOK)
		_, _ = io.WriteString(w, "half of it")
		panic(http.ErrAbortHandler)
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("ETag", fmt.Sprintf("%q", strconv.Itoa(count)))
	// owner names the namespace and key that this response was made for.
	members := map[string]any{"owner": effect.Of().String(), "fence": effect.Fence, "count": count}
	if mood == moodLarge {
		members["pad"] = filler(largeResponse, effect.Fence)
	}
	body, _ := json.Marshal(members)
	if effect.Result == history.Responded {
		effect.Digest = Digest(status, w.Header(), body)
	}
	effect.End = u.clock()
	u.history.Effect(effect)
	w.WriteHeader(status)
	_, _ = w.Write(body)
}

// sleep waits for d or until Close.
func (u *Upstream) sleep(d time.Duration) {
	_ = wait.For(u.closing, d)
}

func unquoted(key string) string {
	if s, err := strconv.Unquote(key); err == nil {
		return s
	}
	return key
}
