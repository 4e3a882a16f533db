// This file is how simulated clients reach a node. They call its HTTP handler directly, without a
// network. If the node dies before its response is complete, the client gets none.

package simulation

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

// response is what a client received.
type response struct {
	status   int
	header   http.Header
	body     []byte
	problem  string // for an error, its type without "urn:onced:", such as "stale-fence"
	replayed bool
	flagged  bool // see process.flagged
}

// recorder is an http.ResponseWriter that keeps the response.
type recorder struct {
	status int
	header http.Header
	body   bytes.Buffer
}

// Header implements http.ResponseWriter.
func (r *recorder) Header() http.Header { return r.header }

// WriteHeader implements http.ResponseWriter.
func (r *recorder) WriteHeader(status int) {
	if r.status == 0 {
		r.status = status
	}
}

// Write implements http.ResponseWriter.
func (r *recorder) Write(b []byte) (int, error) {
	r.WriteHeader(http.StatusOK)
	return r.body.Write(b)
}

// request is one request to a node.
type request struct {
	method, path string
	body         any           // is encoded as JSON
	lines        []byte        // the body of a batch
	key          string        // header Idempotency-Key
	prefer       string        // header Prefer
	token        string        // header Authorization
	timeout      time.Duration // if it is not clientTimeout
	// If command is set, it is proposed to the node directly instead of through the HTTP API, as a
	// gateway in the node does.
	command *fsm.Command
}

// toHTTP returns r as a server on host would receive it.
func (r request) toHTTP(ctx context.Context, host string) (*http.Request, error) {
	body := r.lines
	if r.body != nil {
		body, _ = json.Marshal(r.body) // cannot fail: it has only maps and strings
	}
	req, err := http.NewRequestWithContext(ctx, r.method, "http://"+host+r.path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.RequestURI = r.path
	if r.body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if r.lines != nil {
		req.Header.Set("Content-Type", protocol.BatchMedia)
	}
	if r.key != "" {
		req.Header.Set("Idempotency-Key", r.key)
	}
	if r.prefer != "" {
		req.Header.Set("Prefer", r.prefer)
	}
	if r.token != "" {
		req.Header.Set("Authorization", "Bearer "+r.token)
	}
	return req, nil
}

// keyPath returns the path of a key in the Key API. verb, such as claim, may be empty.
func keyPath(key, verb string) string {
	p := "/v1/keys/" + url.PathEscape(key)
	if verb != "" {
		p += "/" + verb
	}
	return p
}

// send sends r to the node on the simulated host h, by calling its HTTP handler. It returns nil if
// no node is up, if it dies before it has responded, or if the client times out.
func (w *world) send(h *host, r request) *response {
	proc := h.up()
	if proc == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(r.timeout, clientTimeout))
	defer cancel()
	req, err := r.toHTTP(ctx, h.name)
	if err != nil {
		w.violate("the client cannot make a request: %v", err)
		return nil
	}
	rec := &recorder{header: http.Header{}}
	handled, aborted := make(chan struct{}), false
	if !proc.admitRequest() {
		return nil
	}
	w.running.Go(func() {
		defer close(handled)
		defer proc.inFlight.Done()
		defer func() { // as net/http does
			if cause := recover(); cause == http.ErrAbortHandler {
				aborted = true
			} else if cause != nil {
				panic(cause)
			}
		}()
		if r.command != nil {
			propose(ctx, proc.node, r.command, rec)
		} else {
			proc.handler.ServeHTTP(rec, req)
		}
	})
	select {
	case <-handled:
	case <-proc.dead:
		return nil
	case <-ctx.Done():
		return nil
	}
	if isClosed(proc.dead) || aborted { // the response would not have left the node
		return nil
	}
	a := w.parseResponse(rec.status, rec.header, rec.body.Bytes())
	a.flagged = proc.flagged
	return a
}

func (w *world) parseResponse(status int, header http.Header, body []byte) *response {
	a := &response{status: status, header: header, body: body, replayed: header.Get("Idempotent-Replayed") == "true"}
	if strings.HasPrefix(a.header.Get("Content-Type"), "application/problem+json") {
		var problem struct {
			Type string `json:"type"`
		}
		if err := json.Unmarshal(a.body, &problem); err != nil {
			w.violate("a problem is not JSON: %s", a.body)
		}
		a.problem = strings.TrimPrefix(problem.Type, "urn:onced:")
	}
	return a
}

// propose runs a command on the node, and writes the status or problem that the Key API would.
func propose(ctx context.Context, node *cluster.Node, c *fsm.Command, w http.ResponseWriter) {
	outcome, err := node.Propose(ctx, c)
	switch {
	case err != nil:
		protocol.Unavailable.Write(w)
	case outcome.Code != fsm.Code_OK:
		respond.ProblemOf(respond.ProblemOfOutcome(outcome)).Write(w)
	default:
		w.WriteHeader(http.StatusOK)
	}
}

// record is a record, or a granted claim, as the Key API returns it.
type record struct {
	State    string `json:"state"`
	Fence    uint64 `json:"fence"`
	Attempt  int    `json:"attempt"`
	Repeated bool   `json:"repeated"`
	Noted    string `json:"last_answer"` // what the service last said about an unknown outcome
	Response *struct {
		Status int    `json:"status"`
		Body   string `json:"body"`
	} `json:"response"`
}

// refusedFor is for a claim that was refused as the duplicate of an earlier purchase. It returns the
// name of that purchase's key (its operation). For any other record it returns "".
func (r *record) refusedFor() string {
	var refusal struct {
		Operation string `json:"operation"`
	}
	if r.Response == nil || r.Response.Status != http.StatusConflict || json.Unmarshal([]byte(r.Response.Body), &refusal) != nil {
		return ""
	}
	return refusal.Operation
}

func (w *world) parseRecord(a *response) (r record) {
	if err := json.Unmarshal(a.body, &r); err != nil {
		w.violate("a response is not JSON: %s", a.body)
	}
	return r
}

func millis(d time.Duration) string { return strconv.FormatInt(d.Milliseconds(), 10) + "ms" }
