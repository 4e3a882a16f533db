package client

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// This file guards [CancelHandler] against a MiddlewareConfig.Namespace that depends on the router.
// A client that gives up on a request may cancel its key. The cancellation names the request's path,
// but reaches another handler. So it may get another namespace, and wrongly say that nothing ran:
//
//	POST /accounts/7/charges   r.PathValue("account") is "7"   namespace "user 3, account 7"
//	its cancellation           r.PathValue("account") is ""    namespace "user 3, account "
//
// The same happens to the request of a second Middleware with another Namespace, as only one
// CancelHandler fits the well-known path.
//
// Only the request can notice that. So it also calls Namespace as its cancellation would. If the
// result differs, it writes a signpost for that namespace: a record that says "the key is elsewhere".
//
//	the request, before it runs   writes the signpost, then looks for a cancellation
//	the cancellation              cancels the key, then looks for a signpost
//
// At least one of them finds the other, at any instance and in any order. Either the request is
// refused as cancelled, or the cancellation gets an error. A service whose Namespace is the same for
// both writes no signposts.

// needsSignposts is set once this process has a CancelHandler. Other processes need no signposts.
var needsSignposts atomic.Bool

const routedNamespaceMessage = "cancellations cannot find keys, as Namespace depends on the router's path parameters or on the query, or differs from the CancelHandler's Namespace: " +
	"use the same Namespace everywhere, and either omit the path (the fingerprint covers it) or read it from r.RequestURI"

var logRoutedOnce sync.Once

// signpostTTL is the longest TTL that the cluster allows. A signpost must outlive the record of its
// request, whose own TTL only begins when it is completed.
const signpostTTL = 720 * time.Hour

func signpostOf(key string) string { return "signpost:" + hashHex(key) }

// keysOfCancellations returns the wrong keys in the cluster under which a cancellation may look for r.
// A key in the cluster is made of a namespace and of clientKey. If a CancelHandler of the client finds
// the right key, we take it to be the one for this Middleware.
func (m *middleware) keysOfCancellations(r *http.Request, clientKey, rightKey string) (wrongKeys []string) {
	for handler := range m.c.cancelHandlers.Range {
		wrong, right := handler.(*middleware).lookupsFor(r, clientKey, rightKey)
		if right {
			return wrong
		}
		wrongKeys = append(wrongKeys, wrong...)
	}
	if needsSignposts.Load() { // a CancelHandler with m's configuration may have another client
		wrong, _ := m.lookupsFor(r, clientKey, rightKey)
		wrongKeys = append(wrongKeys, wrong...)
	}
	slices.Sort(wrongKeys)
	return slices.Compact(wrongKeys)
}

// lookupsFor returns the wrong keys under which a CancelHandler with m's configuration looks for r, and
// whether it also finds the right one. A cancellation may name the path with or without its query.
func (m *middleware) lookupsFor(r *http.Request, clientKey, rightKey string) (wrongKeys []string, findsRight bool) {
	defer func() { _ = recover() }() // if Namespace panics here, so does the cancellation
	withQuery := strings.TrimSuffix(sentPath(r)+"?"+r.URL.RawQuery, "?")
	for _, target := range slices.Compact([]string{sentPath(r), withQuery}) {
		at, err := url.ParseRequestURI(target)
		if err != nil {
			continue
		}
		unrouted := &http.Request{
			Method: r.Method, URL: at, RequestURI: target, Proto: r.Proto, ProtoMajor: r.ProtoMajor, ProtoMinor: r.ProtoMinor,
			Header: r.Header, Host: r.Host, RemoteAddr: r.RemoteAddr, TLS: r.TLS, Body: http.NoBody,
		}
		namespace, _ := m.namespaceOf(unrouted.WithContext(withoutRouter{r.Context()}))
		mayCancel := namespace != "" && namespace != sharedNamespace // CancelHandler refuses the others
		if key := protocol.MiddlewareKey(namespace, clientKey); key == rightKey {
			findsRight = true
		} else if mayCancel {
			wrongKeys = append(wrongKeys, key)
		}
	}
	return slices.Compact(wrongKeys), findsRight
}

// routers are packages that keep the variables of a path in the request's context.
var routers = []string{"github.com/gorilla/mux", "github.com/go-chi/chi", "github.com/julienschmidt/httprouter"}

// withoutRouter is a context without the values of these packages.
type withoutRouter struct{ context.Context }

func (c withoutRouter) Value(key any) any {
	t := reflect.TypeOf(key)
	if t != nil && t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t != nil && slices.ContainsFunc(routers, func(name string) bool { return strings.HasPrefix(t.PkgPath(), name) }) {
		return nil
	}
	return c.Context.Value(key)
}

// Claim claims the key of the request k (middleware.go). It returns a recorded answer, or nil for a
// grant. After a grant it writes a signpost for each of keysOfCancellations. If that fails, or one of
// these keys is cancelled, it releases the claim.
func (k *keyed) Claim(ctx context.Context, wait time.Duration) (*protocol.Answer, error) {
	answer, err := k.task.Claim(ctx, wait)
	if answer != nil || err != nil {
		return answer, err
	}
	for _, wrongKey := range k.signpostFor { // the result of keysOfCancellations
		logRoutedOnce.Do(func() { k.m.cfg.Log.Error(routedNamespaceMessage) })
		if answer, err = k.leaveSignpost(ctx, wrongKey); answer != nil || err != nil {
			_, _ = k.record(protocol.NothingDone, nil, nil) // releases the claim, and logs a failure
			break
		}
	}
	return answer, err
}

// leaveSignpost writes the signpost for a key. If that key is cancelled, it returns the answer that
// says so.
func (k *keyed) leaveSignpost(ctx context.Context, key string) (*protocol.Answer, error) {
	ctx, cancel := context.WithTimeout(underLease(ctx), k.claimTimeout)
	defer cancel()
	signpost, err := k.c.Claim(ctx, signpostOf(key), ClaimOptions{TTL: signpostTTL, OnLapse: Retry})
	if err == nil && signpost.Claim != nil { // granted: there is no signpost yet
		_, err = k.c.Complete(ctx, signpost.Claim.Key, signpost.Claim.Fence, &Response{Status: http.StatusNoContent})
	}
	if err != nil && !errors.Is(err, ErrInProgress) { // ErrInProgress: another request has written it
		return nil, err
	}
	record, err := k.c.Get(ctx, key, Linearizable) // now look for a cancellation
	switch {
	case errors.Is(err, ErrKeyUnknown):
		return nil, nil
	case err != nil || record.State != Cancelled:
		return nil, err
	}
	return k.c.replayOf(record), nil
}

// followSignpost returns the answer to a cancellation if its request has another key in the
// cluster, or if that is not known. Otherwise it returns nil.
func (k *keyed) followSignpost() *protocol.Problem {
	ctx, cancel := context.WithTimeout(k.ctx, k.claimTimeout)
	defer cancel()
	switch _, err := k.c.Get(ctx, signpostOf(k.key), Linearizable); {
	case errors.Is(err, ErrKeyUnknown):
		return nil
	case err != nil:
		return k.explain(err).ForCancellation()
	}
	k.m.cfg.Log.Error(routedNamespaceMessage)
	return protocol.Internal.With("the key could not be cancelled, and the request may have run: the service's log says why")
}
