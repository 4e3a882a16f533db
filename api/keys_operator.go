package api

import (
	"encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
)

// This file has the calls by which an operator changes a key. Each may name a fence, the number of
// the claim that it is meant for. If the key was claimed again since, the call changes nothing.

// resolve serves POST /v1/keys/{key}/resolve. It settles an unknown outcome: an operator sends the
// response, or lets the next claim run.
func (s *server) resolve(x *exchange) error {
	f := s.readFields(x)
	c := &fsm.Command{
		Kind: fsm.Kind_RESOLVE, Namespace: x.namespace, Key: x.key,
		Fence: f.fence(), Response: f.response(), Retry: f.flag("retry", false),
	}
	if err := f.end(); err != nil {
		return err
	}
	if c.Retry == (c.Response != nil) {
		return protocol.BadRequest.With(`send either "response" or "retry": true`)
	}
	fenceSent := c.Fence != 0
	if err := s.fillFence(x, c); err != nil {
		return err
	}
	record, err := s.write(x, c)
	if !fenceSent && errors.Is(err, protocol.StaleFence) {
		return protocol.StaleFence.With("the key is completed, or changed just now: nothing was changed. `onced key forget` removes a completed key, and a retry then runs again")
	}
	if err != nil {
		return err
	}
	if c.Retry {
		return x.finish(nil)
	}
	return x.sendRecord(record)
}

// erase serves POST /v1/keys/{key}/erase. It removes the headers and the body of the response. The
// key stays, so a retry gets 410, and does not run.
func (s *server) erase(x *exchange) error {
	f := s.readFields(x)
	c := &fsm.Command{Kind: fsm.Kind_ERASE, Namespace: x.namespace, Key: x.key, Fence: f.fence()}
	if err := f.end(); err != nil {
		return err
	}
	if err := s.fillFence(x, c); err != nil {
		return err
	}
	o, err := s.cluster.Propose(x.context(), c)
	switch {
	case err != nil:
		return fmt.Errorf("erase response: %w", err)
	case o.Code != fsm.Code_OK:
		return respond.ProblemOfChange(o)
	}
	return x.sendRecord(o.Record)
}

// forgetKey serves DELETE /v1/keys/{key}. It removes the record, so a retry runs again.
func (s *server) forgetKey(x *exchange) error {
	if x.r.ContentLength != 0 {
		return protocol.BadRequest.With("a DELETE has no body: send the fence as ?fence=")
	}
	c := &fsm.Command{Kind: fsm.Kind_FORGET, Namespace: x.namespace, Key: x.key}
	var err error
	if x.query.Has("fence") { // refuse an empty one: a shell variable may have been unset
		if c.Fence, err = asNumber("fence", x.query.Get("fence"), 1, limits.MaxFence); err != nil {
			return err
		}
	}
	if c.Force, err = x.flag("force"); err != nil {
		return err
	}
	if err := s.fillFence(x, c); err != nil {
		return err
	}
	_, err = s.write(x, c)
	return x.finish(err)
}

// fillFence sets the fence of c to that of the current record, unless the client has sent one.
func (s *server) fillFence(x *exchange, c *fsm.Command) error {
	if c.Fence != 0 {
		return nil
	}
	record, err := s.latestRecord(x)
	if err != nil {
		return err
	}
	c.Fence = record.Fence
	return nil
}

// ask serves POST /v1/keys/{key}/ask: an operator requests an outcome check of a blocked key
// (fsm/ask.go). It responds at once, and the record shows the result once a gateway has checked.
func (s *server) ask(x *exchange) error {
	f := s.readFields(x)
	c := &fsm.Command{
		Kind: fsm.Kind_NOTE, Namespace: x.namespace, Key: x.key, Fence: f.fence(),
		Origin: &fsm.Origin{Repeat: f.headersToRepeat(), Settles: f.flag("ledger_covered", false)}, Force: f.flag("replace", false),
	}
	if err := f.end(); err != nil {
		return err
	}
	record, err := s.latestRecord(x)
	if err != nil {
		return err
	}
	if c.Fence == 0 {
		c.Fence = record.Fence
	}
	// Gateways repeat X-Forwarded-Host with Host, and set it to Host unless a proxy has set it.
	if host := headerNamed(c.Origin.Repeat, "Host"); host != nil && headerNamed(c.Origin.Repeat, "X-Forwarded-Host") == nil {
		stored, storedHost := headerNamed(record.Origin.GetRepeat(), "X-Forwarded-Host"), headerNamed(record.Origin.GetRepeat(), "Host")
		if stored == nil || stored.Value == storedHost.GetValue() {
			c.Origin.Repeat = append(c.Origin.Repeat, &fsm.Header{Name: "X-Forwarded-Host", Value: host.Value})
		}
	}
	o, err := s.cluster.Propose(x.context(), c)
	switch {
	case err != nil:
		return fmt.Errorf("request outcome check: %w", err)
	case o.Code == fsm.Code_STALE_FENCE:
		return protocol.StaleFence.With("the key is no longer blocked, or has another fencing token: nothing was changed")
	case o.Code != fsm.Code_OK:
		return respond.ProblemOfChange(o)
	}
	return x.sendRecord(o.Record)
}

func headerNamed(all []*fsm.Header, name string) *fsm.Header {
	if i := slices.IndexFunc(all, func(h *fsm.Header) bool { return h.Name == name }); i >= 0 {
		return all[i]
	}
	return nil
}

// headersToRepeat returns the field "headers". An empty value says that the request lacked the header.
func (f *fields) headersToRepeat() (all []*fsm.Header) {
	v := f.take("headers")
	if v == nil {
		return nil
	}
	var sent map[string]string
	if json.Unmarshal(v, &sent, strict) != nil {
		f.fail(wrong("headers", `use an object with one string for each header, such as {"Host":"shop.example"}`))
	}
	for _, given := range slices.Sorted(maps.Keys(sent)) {
		name, value := http.CanonicalHeaderKey(given), strings.Trim(sent[given], " \t")
		var reason string
		switch {
		case !httpguts.ValidHeaderFieldName(name) || len(name) > limits.MaxKey:
			reason = "is not a valid header name"
		case slices.Contains([]string{"Authorization", "Cookie", "Proxy-Authorization", protocol.TokenHeader}, name):
			reason = "would be stored in plain text: leave it out, and authenticate the gateway with settle-header"
		case strings.HasPrefix(name, "Onced-") || slices.Contains([]string{"Connection", "Content-Length", "Expect", "Te", "Trailer", "Transfer-Encoding", "Upgrade", "Via"}, name):
			reason = "is set by the gateway: leave it out"
		case !httpguts.ValidHeaderFieldValue(value) || len(value) > fsm.MaxRepeatedValue || name == "Host" && !httpguts.ValidHostHeader(value):
			reason = fmt.Sprintf("has a value that is not valid, or longer than %d bytes", fsm.MaxRepeatedValue)
		case headerNamed(all, name) != nil:
			reason = "is named twice"
		case len(all) == fsm.MaxRepeated:
			reason = fmt.Sprintf("is one too many: send at most %d", fsm.MaxRepeated)
		}
		if reason != "" {
			f.fail(wrong("headers", fmt.Sprintf("%.40q %s", name, reason)))
			return nil
		}
		all = append(all, &fsm.Header{Name: name, Value: value})
	}
	return all
}
