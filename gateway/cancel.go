package gateway

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/protocol"
)

// cancelKey lets a client cancel a key: while it is cancelled, no request with that key runs.
//
// The client sends a POST to protocol.CancelPath, with the key and the credentials of the request to
// cancel. The body names that request: {"method":"POST","path":"/charges"}. cancelKey replaces x.r
// by it. So the cancellation gets the same route and the same namespace as the request.
func (g *Gateway) cancelKey(x *exchange) error {
	switch x.r.Method {
	case http.MethodOptions:
		x.outcome = passed
		g.allowCancellation(x)
		return nil
	case http.MethodPost:
	default:
		x.w.Header().Set("Allow", "POST, OPTIONS")
		return protocol.MethodNotAllowed
	}
	if err := g.bufferBody(x, 16<<10); err != nil {
		return err
	}
	request, err := protocol.RequestToCancel(x.r, x.body)
	if err != nil {
		return err
	}
	request.Method = strings.ToUpper(request.Method) // a keyed request with the method "post" never runs
	x.r = request
	g.findRoute(x)
	x.w.protocol, x.w.echoed = "", nil // the protocols of agents (agents.go) define no cancellations, so errors have the default form
	if x.id.Missed != nil {
		return protocol.BadRequest.With("the path is a variant spelling of a route's path, and has a different key scope: nothing was cancelled, and the request may run. Use " + x.id.Missed.Path)
	}
	if x.route == nil || !x.route.Cancels() {
		return protocol.BadRequest.With("the route of this request does not let clients cancel keys: nothing was cancelled, and the request may run")
	}
	if x.id.Key, err = x.route.CancelledKey(x.r.Header, x.body); err != nil {
		return err
	}
	x.id.Cancels = true
	return g.withIdentity(x, g.cancelIdentified)
}

func (g *Gateway) cancelIdentified(x *exchange) error {
	if !x.id.NamesCaller {
		return protocol.CancelsForNobody
	}
	if x.id.HasJWT {
		g.noteUnprotected(x, x.route.cancelByJWT)
	}
	c := &cancellation{attempt: g.newAttempt(x)}
	cancelled, err := g.runEngine(x, c) // calls c.Claim, and c.UnknownAttempt if an outcome is unknown
	if err != nil {
		return c.explain(err)
	}
	x.outcome = "cancelled"
	protocol.SendCancelled(x.w, x.id.Key.Sent, cancelled.Left, x.w.pages)
	return nil
}

// allowCancellation responds to the preflight by which a browser asks whether a page may send the
// cancellation. The service cannot, as it does not know this path.
func (g *Gateway) allowCancellation(x *exchange) {
	for _, r := range g.routes { // a preflight has no body to name a route, so allow the origins of all that cancel
		if r.Cancels() {
			x.w.pages.Listed = append(slices.Clone(x.w.pages.Listed), r.CORSOrigins...)
		}
	}
	h := x.w.Header()
	x.w.pages.Allow(h)
	h.Set("Access-Control-Allow-Methods", "POST")
	if wanted := x.r.Header.Get("Access-Control-Request-Headers"); wanted != "" {
		h.Set("Access-Control-Allow-Headers", wanted)
	}
	x.w.WriteHeader(http.StatusNoContent)
}

// cancellation is an attempt that cancels the key instead of claiming it. Like a retry, it waits
// for an attempt that holds the key, and the service is asked about an unknown outcome.
type cancellation struct {
	*attempt // see claim.go

	restoredFence uint64       // 0 unless the key's record may be lost in a restore: see UnknownAttempt
	ranWith       atomic.Int32 // the status that the service reports for the lost attempt, or 0
}

// Claim implements holder.Keys: it cancels the key. Only Left is set in the response: how much longer
// the key stays cancelled.
func (c *cancellation) Claim(ctx context.Context, wait time.Duration) (*protocol.Response, error) {
	if status := c.ranWith.Load(); status != 0 {
		return nil, protocol.CompletedWith(int(status))
	}
	command := c.request.command(fsm.Kind_CANCEL)
	o, err := c.cluster.Begin(ctx, command, wait)
	if o.GetCode() == fsm.Code_OK && o.Former {
		command = c.request.command(fsm.Kind_CANCEL) // that holds for one token only, so cancel in the request's own namespace too
		command.FormerNamespace = ""
		o, err = c.cluster.Begin(ctx, command, wait)
	}
	if err != nil {
		return nil, fmt.Errorf("cancel key: %w", err)
	}
	c.Held, c.restoredFence = fsm.Held{Key: command.Place(o), Record: o.Record}, o.RestoredFence
	if o.Code == fsm.Code_REPLAY && o.Former && !c.request.id.Former().Replayed {
		// A completed record does not say which request it is for.
		return nil, protocol.CredentialChanged.With("this key has a response in an earlier key scope, which may be that of another request: nothing was cancelled. Send the request again, with the same key")
	}
	if o.Code != fsm.Code_OK {
		return nil, respond.ProblemOfCancel(o)
	}
	return respond.Retention(o), nil
}

// UnknownAttempt implements holder.Keys.
//
// After a restore from a backup, a key without a record may have run all the same. Then:
//
//  1. The cluster refuses the CANCEL, and names restoredFence, a fence above all lost ones.
//  2. We make up a record with that fence, and ask the service about it.
//  3. If nothing was done, a second CANCEL names the fence as proof, and succeeds.
//  4. If the work was done, nothing is recorded. The next Claim reports its status (ranWith).
func (c *cancellation) UnknownAttempt(ctx context.Context) (holder.UnknownAttempt, bool) {
	if c.restoredFence == 0 {
		return c.attempt.UnknownAttempt(ctx)
	}
	// The request's headers for the outcome check (settle-repeat) are lost too, so use the cancellation's.
	repeat, err := c.headersToRepeat(c.request)
	headerMissing := err != nil || slices.ContainsFunc(repeat, func(h *fsm.Header) bool { return h.Value == "" })
	lost, command := *c.attempt, c.request.command(fsm.Kind_CANCEL)
	lost.Record = &fsm.Record{Fence: c.restoredFence, Attempt: 1, Origin: &fsm.Origin{Method: c.request.r.Method, Path: c.request.r.URL.EscapedPath(), Repeat: repeat}}
	command.Fence = c.restoredFence
	ask := func(ctx context.Context) (*protocol.Response, error) {
		found := lost.check(ctx)
		switch found.outcome {
		case "none": // step 3
			_, err := lost.cluster.Begin(ctx, command, 0)
			return nil, err
		case "done": // step 4
			c.ranWith.Store(found.settlement.Response.Status)
			return nil, nil
		case "ignored", "unanswered": // the service gave no usable response (finding, in settle.go)
			lost.logUnusableCheck(lost.log.With("route", lost.settings.Path, "service", found.text), found)
		}
		return nil, errors.New(found.text)
	}
	return holder.UnknownAttempt{Key: c.Key, Fence: c.restoredFence, Ask: ask}, c.settings.Settles() && !headerMissing && c.settings.Scope.Stable()
}

func (c *cancellation) explain(err error) error {
	if c.restoredFence == 0 || !errors.Is(err, protocol.OutcomeUnknown) {
		return c.attempt.explain(err)
	}
	p := protocol.LostInRestore
	if _, asked := c.UnknownAttempt(c.Context); asked {
		p = p.With("the cluster was restored from a backup, and the request may have run after that backup was taken").UntilSettled()
	}
	return c.request.withNamespace(p)
}
