package protocol

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
)

// Problem is an error answer (RFC 9457). Its type is urn:onced:<Slug>. Each kind of error is one of
// the variables below. Where more is known, With copies it with another detail, and errors.Is still
// finds the kind.
type Problem struct {
	Slug   string
	Title  string
	Status int
	// Detail says what is wrong and what to do. It contains no key, and nothing that is stored.
	Detail string
	// Retryable: the client may repeat the same request.
	Retryable bool
	// RetryAfter is the value of the header Retry-After, in seconds, or 0.
	RetryAfter int64
	// fields are what WithField has added, as JSON text: ,"original_status":201
	fields string
}

// The errors that the API, the gateway and the middleware have in common.
var (
	InProgress = &Problem{Slug: "in-progress", Title: "A request is outstanding for this Idempotency-Key", Status: http.StatusConflict, Retryable: true, RetryAfter: 1,
		Detail: "another attempt holds the key: retry later, or send Prefer: wait=N"}
	KeyReused = &Problem{Slug: "key-reused", Title: "Idempotency-Key is already used", Status: http.StatusUnprocessableEntity,
		Detail: "another request was sent under this key: use a new key for a new request"}
	StaleFence = &Problem{Slug: "stale-fence", Title: "The fencing token is stale", Status: http.StatusConflict,
		Detail: "the claim with this fencing token has expired or was replaced: nothing was changed"}
	KeyMissing = &Problem{Slug: "key-missing", Title: "Idempotency-Key is missing", Status: http.StatusBadRequest,
		Detail: "send the header Idempotency-Key"}
	KeyInvalid = &Problem{Slug: "key-invalid", Title: "Idempotency-Key is malformed", Status: http.StatusBadRequest,
		Detail: "use 1 to 255 bytes of visible ASCII"}
	NamespaceRequired = &Problem{Slug: "namespace-required", Title: "The request names no tenant", Status: http.StatusBadRequest,
		Detail: "send the credential or header by which idempotency keys are scoped"}
	OutcomeUnknown = &Problem{Slug: "outcome-unknown", Title: "The outcome of the request is unknown", Status: http.StatusConflict,
		Detail: "the request started and no response was recorded: it does not run again until an operator resolves the key, or its record expires"}
	CredentialChanged = &Problem{Slug: "credential-changed", Title: "The request was sent with another token before", Status: http.StatusConflict,
		Detail: "the request may have run under an earlier token, and does not run again: do not use a new key. Send it with the earlier token, or check its outcome with the service"}
	Completed = &Problem{Slug: "completed", Title: "The request has already completed", Status: http.StatusConflict,
		Detail: "the request has run, and cannot be cancelled: send it again, with the same key, to get its recorded response"}
	// Cancelled and SameRequest are never sent. Package fsm records such answers with its own text,
	// and Response.Refusal recognises them by comparing with these.
	Cancelled       = &Problem{Slug: "cancelled", Title: "The request was cancelled", Status: http.StatusConflict}
	SameRequest     = &Problem{Slug: "same-request", Title: "The same purchase was made under another key", Status: http.StatusConflict}
	ResponseNotKept = &Problem{Slug: "response-not-kept", Title: "The response was not kept", Status: http.StatusGone,
		Detail: "the request ran once; its response was too large to store, was streamed, or was erased"}
	Unavailable = &Problem{Slug: "unavailable", Title: "The cluster is not available", Status: http.StatusServiceUnavailable, Retryable: true, RetryAfter: 1,
		Detail: "a quorum of the nodes did not respond in time: send the same request again, with the same key"}
	BadRequest = &Problem{Slug: "bad-request", Title: "Bad request", Status: http.StatusBadRequest,
		Detail: "the request is malformed"}
	RequestTimeout = &Problem{Slug: "request-timeout", Title: "The request took too long", Status: http.StatusRequestTimeout, Retryable: true,
		Detail: "the body did not arrive in time, and the request had no effect: send it again, or a smaller one"}
	Overloaded = &Problem{Slug: "overloaded", Title: "Too many requests in flight", Status: http.StatusServiceUnavailable, Retryable: true, RetryAfter: 1,
		Detail: "this node has too many requests in flight: nothing was claimed, retry later"}
	QuotaExceeded = &Problem{Slug: "quota-exceeded", Title: "Storage quota exceeded", Status: http.StatusInsufficientStorage,
		Detail: "the store has reached its maximum size: new keys are refused until there is room, and nothing was claimed. Retries of known keys still work"}
	TooLarge = &Problem{Slug: "too-large", Title: "The request is too large", Status: http.StatusRequestEntityTooLarge,
		Detail: "the body is over the limit: nothing was claimed"}
	Internal = &Problem{Slug: "internal", Title: "Internal error", Status: http.StatusInternalServerError,
		Detail: "internal error: see the node's log. Send the same request again, with the same key", Retryable: true}
)

// The problems that only nodes and gateways answer with, and the middleware does not.
var (
	NotFound = &Problem{Slug: "not-found", Title: "Not found", Status: http.StatusNotFound,
		Detail: "there is no endpoint at this path: paths are exact, as in POST /create without a trailing slash. GET /openapi.yaml lists them"}
	KeyUnknown = &Problem{Slug: "key-unknown", Title: "The key is unknown", Status: http.StatusNotFound,
		Detail: "there is no record of this key"}
	MethodNotAllowed = &Problem{Slug: "method-not-allowed", Title: "Method not allowed", Status: http.StatusMethodNotAllowed,
		Detail: "use a method listed in the Allow header"}
	UnsupportedMediaType = &Problem{Slug: "unsupported-media-type", Title: "Unsupported media type", Status: http.StatusUnsupportedMediaType,
		Detail: "send the body as application/json, in UTF-8"}
	// CallerOverloaded is Overloaded for the requests of one caller. Clients treat both alike, so
	// they share a slug.
	CallerOverloaded = &Problem{Slug: "overloaded", Title: "Too many requests in flight", Status: http.StatusTooManyRequests, Retryable: true, RetryAfter: 1,
		Detail: "this caller has too many requests in flight at this node: nothing was claimed, retry later"}
	UpstreamUnreachable = &Problem{Slug: "upstream-unreachable", Title: "The upstream cannot be reached", Status: http.StatusBadGateway, Retryable: true,
		Detail: "no connection to the upstream could be made: nothing was sent to it, so the request can be repeated"}
	UpstreamFailed = &Problem{Slug: "upstream-failed", Title: "No response from the upstream", Status: http.StatusBadGateway,
		Detail: "the request was forwarded and got no response: it may have taken effect"}
	LoopDetected = &Problem{Slug: "loop-detected", Title: "Proxy loop detected", Status: http.StatusLoopDetected,
		Detail: "the upstream sends requests back to this gateway: set the upstream to the service itself"}
	Unauthenticated = &Problem{Slug: "unauthenticated", Title: "Not authenticated", Status: http.StatusUnauthorized,
		Detail: "send a valid token as Authorization: Bearer"}
	Forbidden = &Problem{Slug: "forbidden", Title: "Not allowed", Status: http.StatusForbidden,
		Detail: "the caller may not do this"}
	Conflict = &Problem{Slug: "conflict", Title: "Conflict with the cluster's current state", Status: http.StatusConflict}
)

// ProblemType is the prefix of every type, and ProblemMedia the media type of a problem.
const (
	ProblemType  = "urn:onced:"
	ProblemMedia = "application/problem+json"
)

func (p *Problem) Error() string { return p.Slug + ": " + p.Detail }

// Is reports whether target is a problem of the same type.
func (p *Problem) Is(target error) bool {
	other, ok := target.(*Problem)
	return ok && other.Slug == p.Slug
}

// With returns p with another detail.
func (p *Problem) With(detail string) *Problem {
	q := *p
	q.Detail = detail
	return &q
}

// WithTitle returns p with another title, for a cause that the usual title would misname.
func (p *Problem) WithTitle(title string) *Problem {
	q := *p
	q.Title = title
	return &q
}

// WithField returns p with one more field. value is JSON.
func (p *Problem) WithField(name string, value []byte) *Problem {
	q := *p
	q.fields += fmt.Sprintf(",%s:%s", quoted(name), value)
	return &q
}

// WithRetry returns p with another detail, for a client that should retry in a second.
func (p *Problem) WithRetry(detail string) *Problem {
	q := p.With(detail)
	q.Retryable, q.RetryAfter = true, 1
	return q
}

// UntilSettled returns p for a request whose outcome the service is being asked about: the client
// should retry.
func (p *Problem) UntilSettled() *Problem {
	return p.WithRetry(p.Detail + "; the outcome is being checked with the service, so send the same request again")
}

// UntilRecorded returns p for a request that may still run, or whose answer the cluster has not
// accepted yet: the client should retry.
func (p *Problem) UntilRecorded() *Problem {
	return p.WithRetry(p.Detail + "; its response may still be recorded, so send the same request again")
}

// LostInRestore is OutcomeUnknown for the cancellation of a key that has no record, soon after a
// restore.
var LostInRestore = OutcomeUnknown.With("the cluster was restored from a backup, and the request may have run after that backup was taken: nothing was cancelled. Check its outcome with the service")

// CreateKeyReused is KeyReused for POST /create, where a retry under a new key stores a second resource.
// It names both causes, as the state machine does not report which one applies.
var CreateKeyReused = KeyReused.With("another request was sent under this key. Use a new key only for a new request. If this is a retry, send the original data, " +
	"or, if that changes with each try, the same fingerprint from the first request on. If this create runs behind a gateway or inside once, their claim holds the key: give the create's key a prefix")

// ClaimKeyReused is KeyReused for the Key API, where a retry under a new key runs the work again.
var ClaimKeyReused = KeyReused.With("another request was sent under this key: use a new key for a new request, but never for a retry, which must send the original fingerprint. " +
	`If a create or a gateway has used this key, give the claim's key a fixed prefix, such as "mail:"`)

// CompletedWith returns Completed for a request that was answered with this status.
func CompletedWith(status int) *Problem {
	return Completed.WithField("original_status", []byte(strconv.Itoa(status)))
}

// NotKept returns the error for a retry of a request whose response was not kept. digest may be "".
func NotKept(status int, digest string) *Problem {
	p := ResponseNotKept.WithField("original_status", []byte(strconv.Itoa(status)))
	if digest != "" {
		p = p.WithField("original_digest", quoted(digest))
	}
	return p
}

// ForCancellation returns p for a client that cancels a key.
func (p *Problem) ForCancellation() *Problem {
	switch {
	case p.Is(InProgress):
		return p.With("the request is running, and cannot be cancelled now: wait for its response, or retry the cancellation later")
	case p.Is(CredentialChanged):
		return p.With("the request may have run under an earlier token: nothing was cancelled, so do not use a new key")
	}
	return p
}

// ForCallers returns p with the field "error", for callers of the gateway or the middleware. The
// client libraries of payment services choose their exception by it, and some ignore the status.
// The node's own API does not send it.
func (p *Problem) ForCallers() *Problem {
	kind := "invalid_request_error"
	switch {
	case p.Status == http.StatusConflict, p.Status == http.StatusUnprocessableEntity:
		kind = "idempotency_error"
	case p.Status >= http.StatusInternalServerError:
		kind = "api_error"
	}
	return p.WithField("error", fmt.Appendf(nil, `{"type":"%s","code":"%s","message":%s}`, kind, p.Slug, quoted(p.Detail)))
}

// Write sends p. Headers that are already set stay.
func (p *Problem) Write(w http.ResponseWriter) { p.WriteAs(w, ProblemMedia, p.JSON()) }

// WriteAs sends status and Retry-After of p, with a body in another form.
func (p *Problem) WriteAs(w http.ResponseWriter, media string, body []byte) {
	h := w.Header()
	h.Set("Content-Type", media)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Content-Length", strconv.Itoa(len(body)))
	if p.RetryAfter > 0 {
		h.Set("Retry-After", strconv.FormatInt(p.RetryAfter, 10))
	}
	w.WriteHeader(p.Status)
	_, _ = w.Write(body) // the client may have disconnected
}

// Whole returns p as a complete HTTP/1.1 response that closes its connection, for a connection that
// net/http does not serve.
func (p *Problem) Whole() []byte {
	body := p.JSON()
	return fmt.Appendf(nil, "HTTP/1.1 %d %s\r\nContent-Type: %s\r\nX-Content-Type-Options: nosniff\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s",
		p.Status, http.StatusText(p.Status), ProblemMedia, len(body), body)
}

func (p *Problem) JSON() []byte {
	return fmt.Appendf(nil, `{"type":"%s%s","title":%s,"status":%d,"detail":%s,"retryable":%t%s}`,
		ProblemType, p.Slug, quoted(p.Title), p.Status, quoted(p.Detail), p.Retryable, p.fields)
}

// quoted returns s as a JSON string. Bytes that are not UTF-8 become U+FFFD.
func quoted(s string) []byte {
	if !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' || r == '"' || r == '\\' }) { // an overloaded node sends thousands a second
		return []byte(`"` + s + `"`)
	}
	b, _ := EncodeJSON(s) // strings can always be encoded
	return b
}

// EncodeJSON encodes v without escaping <, > and &.
func EncodeJSON(v any) ([]byte, error) {
	var b bytes.Buffer
	// Go 1.27's encoder would escape U+2028 in JSON text. Beside half of a surrogate pair, that changes the
	// fingerprint (jsonbody.AppendCanonical), so a retry from a rebuilt program would get key-reused.
	if text, ok := v.(json.RawMessage); ok && json.Compact(&b, text) == nil {
		return b.Bytes(), nil
	}
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v); err != nil {
		return nil, err
	}
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), nil
}

// ProblemOfBody returns the answer to a request whose body could not be read because of err. It
// closes the connection, as the rest of the body is not read.
func ProblemOfBody(w http.ResponseWriter, err error) *Problem {
	w.Header().Set("Connection", "close")
	if over, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return TooLarge.With(fmt.Sprintf("the body is over the limit of %d bytes: the request had no effect", over.Limit))
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return RequestTimeout
	}
	return BadRequest.With("the body is incomplete or malformed: the request had no effect")
}
