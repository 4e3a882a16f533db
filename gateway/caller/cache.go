package caller

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/cluster/loglimit"
	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/gateway/upstream"
	"github.com/onced/onced/internal/pool"
	"github.com/onced/onced/internal/rules"
)

// A cached id is wrong if the same credential stands for another caller by now, as after "switch
// account". The key is then filed under the earlier account, and a retry at another gateway runs
// again. Sessions change like that, and tokens rarely do:
//
//	Cache-Control of the response    with a cookie    with a token only
//	none                             not cached       60 s
//	max-age=10                       10 s             10 s
//	no-store, no-cache, max-age=0    not cached       not cached

const (
	callerTTL = time.Minute // the longest that a caller's id is cached
	// maxCallers is how many ids are kept in each half of the cache: some 25 MiB in all.
	maxCallers = 50_000
)

// Config has what identity requests need.
type Config struct {
	Context  context.Context // ends them
	Service  *upstream.Service
	Requests *prometheus.CounterVec // counts them, by route and result
	Log      *slog.Logger
}

// Callers sends identity requests, and caches who callers are.
type Callers struct {
	Config
	failureLog   loglimit.Throttle
	pools        map[string]*pool.Pool // by caller-url, if that names a host. A mere path goes to the service
	Timeout, TTL time.Duration         // callerTimeout and callerTTL. Tests set shorter times

	worked        sync.Map  // has each *identity.Route for which caller-url has named a caller
	cookieWarning sync.Once // for cookies that go to another host

	mu sync.Mutex
	// recent and older are the two halves of the cache. New entries go into recent. When that is
	// full, it replaces older.
	recent, older map[callerKey]*callerEntry
}

type callerKey [sha256.Size]byte

// callerEntry is an identity request that is in flight or has ended.
type callerEntry struct {
	askedAt  time.Time
	answered chan struct{} // closed once result is set
	result
}

// New returns the Callers for some routes. Close it after use.
func New(cfg Config, routes []*identity.Route) *Callers {
	c := &Callers{Config: cfg, pools: map[string]*pool.Pool{}, Timeout: callerTimeout, TTL: callerTTL, recent: map[callerKey]*callerEntry{}}
	for _, r := range routes {
		if r.CallerURL != "" && r.CallerURL[0] != '/' && c.pools[r.CallerURL] == nil {
			c.pools[r.CallerURL] = pool.New(cfg.Service.IdleTimeout)
		}
	}
	return c
}

// Close closes the idle connections to other hosts.
func (c *Callers) Close() {
	for _, p := range c.pools {
		p.Close()
	}
}

// cacheKey returns a hash of all that may change who the caller is. It runs for every request, so
// it allocates nothing for headers of the usual size.
func (q identityRequest) cacheKey() callerKey {
	r, rt := q.x.HTTP, q.x.Route
	names := make([]string, 0, 32)
	for name := range r.Header {
		if q.use(name) == identifying {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	b := appendTexts(make([]byte, 0, 2048), rt.CallerID...)
	if q.own || q.withCookie {
		b = appendTexts(b, rt.CallerURL, r.Host, upstream.SchemeOf(r))
	} else {
		b = appendTexts(b, rt.CallerURL)
	}
	for _, name := range names {
		b = appendTexts(appendTexts(b, name), r.Header[name]...)
	}
	return sha256.Sum256(b)
}

// appendTexts appends a list with its lengths, so that different lists give different bytes.
func appendTexts(b []byte, texts ...string) []byte {
	b = binary.AppendUvarint(b, uint64(len(texts)))
	for _, text := range texts {
		b = append(binary.AppendUvarint(b, uint64(len(text))), text...)
	}
	return b
}

// lifetime returns how long the id in a response with this header may be reused.
func (q identityRequest) lifetime(h http.Header) time.Duration {
	// An issuer's userinfo usually says no-store, and limits how often it may be asked. But the
	// subject of a token never changes (OpenID Connect Core, section 2).
	if id := q.x.Route.CallerID; !q.own && !q.withCookie && (len(id) == 0 || len(id) == 1 && id[0] == "sub") {
		return callerTTL
	}
	if q.withCookie && len(h["Set-Cookie"]) > 0 { // the next request needs the new cookie too
		return 0
	}
	for name := range strings.SplitSeq(strings.Join(h["Vary"], ","), ",") {
		if name = http.CanonicalHeaderKey(strings.TrimSpace(name)); name == "*" || q.use(name) == sentOnly {
			return 0
		}
	}
	lifetime, allowed := callerTTL, !q.withCookie
	age, _ := strconv.ParseUint(h.Get("Age"), 10, 31) // 0 if there is none
	for directive := range strings.SplitSeq(strings.ToLower(strings.Join(h["Cache-Control"], ",")), ",") {
		switch name, value, _ := strings.Cut(strings.TrimSpace(directive), "="); name {
		case "no-store", "no-cache":
			return 0
		case "max-age", "s-maxage":
			seconds, _ := strconv.ParseUint(strings.Trim(value, `"`), 10, 31) // 0 if it is malformed
			lifetime, allowed = min(lifetime, time.Duration(seconds-min(age, seconds))*time.Second), true
		}
	}
	if !allowed {
		return 0
	}
	return lifetime
}

// cached returns the cached result for key, or calls ask.
//
// Requests with one token share an identity request that is in flight. If its response may not be
// reused, each asks for itself, and so do later ones without waiting. Requests with cookies never
// wait for each other: each needs the cookies that its own response sets.
func (c *Callers) cached(key callerKey, withCookie bool, ask func() result) result {
	c.mu.Lock()
	e := cmp.Or(c.recent[key], c.older[key])
	known := e != nil && time.Since(e.askedAt) < c.TTL && !e.isStale()
	if !known {
		e = &callerEntry{askedAt: time.Now(), answered: make(chan struct{}), result: result{refusal: askPanicked}}
		if !withCookie {
			c.putLocked(key, e)
		}
	}
	c.mu.Unlock()
	if !known {
		defer c.finish(key, e, withCookie)
		e.result = ask()
		return e.result
	}
	<-e.answered
	if e.refusal == nil && e.lifetime == 0 {
		return ask()
	}
	return e.result
}

var askPanicked = &Refusal{problem: rules.Internal, Why: "an internal error"}

// isStale reports whether e has an id whose lifetime is over.
func (e *callerEntry) isStale() bool {
	select {
	case <-e.answered:
		return e.lifetime > 0 && time.Since(e.askedAt) >= e.lifetime
	default:
		return false
	}
}

func (c *Callers) putLocked(key callerKey, e *callerEntry) {
	if len(c.recent) >= maxCallers {
		c.recent, c.older = map[callerKey]*callerEntry{}, c.recent
	}
	c.recent[key] = e
}

// finish wakes the requests that wait for e. A refusal is not cached.
func (c *Callers) finish(key callerKey, e *callerEntry, withCookie bool) {
	defer close(e.answered)
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case e.refusal != nil:
		delete(c.recent, key)
		delete(c.older, key)
	case withCookie && e.lifetime > 0:
		c.putLocked(key, e)
	}
}
