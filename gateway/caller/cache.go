package caller

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/gateway/upstream"
)

// A cached id is wrong if the same credential stands for another caller by now, as after "switch
// account". The key is then filed under the earlier account, and a retry at another gateway runs
// again. Sessions change like that, and tokens rarely do:
//
//	Cache-Control of the response    with a session   with a token
//	none                             not cached       60 s
//	max-age=10                       10 s             10 s
//	no-store, no-cache, max-age=0    not cached       not cached

const (
	callerTTL = time.Minute // the longest that a caller's id is cached
	// maxCallers is how many ids are kept in each half of the cache: some 25 MiB in all.
	maxCallers = 50_000
)

// cache has the results of identity requests, and those that are in flight.
type cache struct {
	mu sync.Mutex
	// New entries go into recent. When that is full, it replaces older.
	recent, older map[callerKey]*entry
}

type callerKey [sha256.Size]byte

type entry struct {
	askedAt time.Time
	keep    atomic.Int64   // for how long after askedAt
	asking  sync.WaitGroup // done when result is set
	result
}

// cached returns the cached result for key, or calls ask. Requests share an identity request that is in
// flight. If its response may not be reused, each asks for itself, and so do later ones without waiting.
func (c *cache) cached(key callerKey, withCookie bool, ask func() result) result {
	c.mu.Lock()
	e := cmp.Or(c.recent[key], c.older[key])
	own := e == nil || time.Since(e.askedAt) >= time.Duration(e.keep.Load())
	if own {
		if c.recent == nil || len(c.recent) >= maxCallers {
			c.recent, c.older = map[callerKey]*entry{}, c.recent
		}
		e = &entry{askedAt: time.Now()}
		e.keep.Store(int64(callerTTL))
		e.asking.Add(1)
		c.recent[key] = e
	}
	c.mu.Unlock()
	if own {
		defer e.asking.Done()
		if e.result = ask(); e.refusal != nil || e.lifetime > 0 {
			e.keep.Store(int64(e.lifetime)) // 0 for a refusal
		}
		return e.result
	}
	e.asking.Wait()
	if e.lifetime > 0 || e.refusal != nil && !withCookie { // a refusal may have set cookies
		return e.result
	}
	return ask()
}

// cacheKey returns a hash of all that may change who the caller is. It runs for every request, so
// it allocates nothing for headers of the usual size.
func (x *Request) cacheKey() callerKey {
	r, rt := x.HTTP, x.Route
	names := make([]string, 0, 32)
	for name := range r.Header {
		if x.use(name) == identifying {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	b := appendTexts(appendTexts(make([]byte, 0, 2048), rt.CallerURL), rt.CallerID...)
	if x.own || x.withCookie {
		b = appendTexts(b, r.Host, upstream.SchemeOf(r))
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
func (x *Request) lifetime(h http.Header) time.Duration {
	// An issuer's userinfo usually says no-store, and limits how often it may be asked. But the
	// subject of a token never changes (OpenID Connect Core, section 2).
	if id := x.Route.CallerID; !x.own && !x.withCookie && (len(id) == 0 || len(id) == 1 && id[0] == "sub") {
		return callerTTL
	}
	if x.withCookie && len(h["Set-Cookie"]) > 0 { // the next request needs the new cookie too
		return 0
	}
	// Cookies beside a token are taken for a session only on a route with a preset, or if the response says so.
	session := x.withCookie && (!hasValue(x.HTTP.Header["Authorization"]) || x.Route.HasPreset() || len(h["Cache-Control"]) > 0)
	for name := range strings.SplitSeq(strings.Join(h["Vary"], ","), ",") {
		if name = http.CanonicalHeaderKey(strings.TrimSpace(name)); name == "*" || x.use(name) == sentOnly {
			return 0
		}
		session = session || x.withCookie && name == "Cookie"
	}
	if x.withCookie && !session { // it may still be one. This serves a burst, and is over before a user has switched accounts and paid
		return 5 * time.Second
	}
	lifetime, allowed := callerTTL, !session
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
