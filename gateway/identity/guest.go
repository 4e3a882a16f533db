package identity

import (
	"net/http"
	"slices"
	"strings"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/protocol"
)

// The default scope expects Authorization to tell callers apart. It fails to do that for guests, who send
// none, and for users who share a Basic password and log in with a cookie. Such callers share a namespace:
// if Ann and Bob both sent the key order-1 with one body, Bob would get Ann's receipt. So they need keys that
// are not plain. With optional-authorization, the operator says that they may share their keys.

const plainKeyAdvice = ", so another caller could send the same key: use a random key, such as a UUID. An earlier attempt may have run. " +
	"The operator can set --namespace to what identifies callers, such as header:X-Api-Key or cookie:session, " +
	"or allow such keys with optional-authorization in place of authorization, which keeps the existing keys"

// checkPlainKey refuses a plain key if the scope does not tell the caller of r from others.
func (s scope) checkPlainKey(r Request) error {
	at := s.sources.Index("authorization")
	if at < 0 || s.sources[at].Optional {
		return nil
	}
	scheme, _, _ := strings.Cut(s.values[at], " ")
	namesCallerToo := func(other config.Source) bool { return other != s.sources[at] && other.NamesCaller() }
	sharesPassword := strings.EqualFold(scheme, "Basic") && r.Sent.Header.Get("Cookie") != "" && !slices.ContainsFunc(s.sources, namesCallerToo)
	switch {
	case !s.namesCaller() && r.Key.IsPlain():
		return protocol.NamespaceRequired.With("the request has no Authorization" + plainKeyAdvice)
	case sharesPassword && r.Key.IsPlain():
		return protocol.NamespaceRequired.With("the request has a cookie, and a Basic password that users may share" + plainKeyAdvice)
	}
	return nil
}

// AsGuest returns r without its cookies, if only they keep it from having a scope. r may then be the retry of a
// guest, who got a cookie with the first response. It may as well be the new request of a user with a session,
// so the result holds only if its key has a record.
func (r Request) AsGuest() (guest Request, ok bool) {
	if r.Sent.Header["Cookie"] == nil || r.Route.Scope.Has(config.CallerNamespace) || r.CheckScope() == nil || r.Key.IsPlain() {
		return r, false
	}
	guest = r
	guest.Sent = withoutCookies(r.Sent)
	if guest.Meant = guest.Sent; r.Meant != r.Sent {
		guest.Meant = withoutCookies(r.Meant)
	}
	return guest, guest.CheckScope() == nil
}

func withoutCookies(r *http.Request) *http.Request {
	other := r.Clone(r.Context())
	other.Header.Del("Cookie")
	return other
}
