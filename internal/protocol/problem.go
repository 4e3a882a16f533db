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
	"time"
)

// Problem is an error response (RFC 9457). Its type is urn:onced:<Slug>. Each kind of error is in the
// Catalogue. Where more is known, With copies it with another detail, and errors.Is still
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
	// Help has the meaning and the remedy, for the manual. It is not sent.
	Help string
	// fields are what WithField has added, as JSON text: ,"original_status":201
	fields string
}

// Catalogue has every type of error. "go test ./cmd/onced -run Reference -update" writes it into docs/reference.md.
var Catalogue []*Problem

func define(p Problem) *Problem {
	Catalogue = append(Catalogue, &p)
	return &p
}

// The types of errors, by status. Package api/respond maps the outcomes and errors of a cluster to them.
var (
	BadRequest = define(Problem{Slug: "bad-request", Title: "Bad request", Status: http.StatusBadRequest,
		Detail: "the request is malformed",
		Help:   "The request is malformed. Correct what `detail` names."})
	KeyInvalid = define(Problem{Slug: "key-invalid", Title: "Idempotency-Key is malformed", Status: http.StatusBadRequest,
		Detail: "use 1 to 255 bytes of visible ASCII",
		Help:   "The key is not 1 to 255 visible ASCII characters, is sent twice, cannot be parsed, or is `undefined` or `null`. Send one valid key."})
	KeyMissing = define(Problem{Slug: "key-missing", Title: "Idempotency-Key is missing", Status: http.StatusBadRequest,
		Detail: "send the header Idempotency-Key",
		Help:   "The route requires an idempotency key. Send the header `Idempotency-Key`."})
	NamespaceRequired = define(Problem{Slug: "namespace-required", Title: "The request lacks a part of its key scope", Status: http.StatusBadRequest,
		Detail: "send the credential or header by which idempotency keys are scoped",
		Help:   "The credential, header or cookie that scopes the route's keys is missing or repeated. Send it once, with the same key. `detail` names the setting for callers who have none."})
	Unauthenticated = define(Problem{Slug: "unauthenticated", Title: "Not authenticated", Status: http.StatusUnauthorized,
		Detail: "send a valid token as Authorization: Bearer",
		Help:   "The request has no valid credentials. Send a current token."})
	Forbidden = define(Problem{Slug: "forbidden", Title: "Not allowed", Status: http.StatusForbidden,
		Detail: "the caller may not do this",
		Help:   "The credentials do not permit this request, or a node rejects its `Host` or `Origin`. Use the role or the address that `detail` names."})
	KeyUnknown = define(Problem{Slug: "key-unknown", Title: "The key is unknown", Status: http.StatusNotFound,
		Detail: "there is no record of this key",
		Help:   "This namespace has no record of the key. Records expire, so ask the service whether the request ran."})
	NotFound = define(Problem{Slug: "not-found", Title: "Not found", Status: http.StatusNotFound,
		Detail: "there is no endpoint at this path: paths are exact, as in POST /create without a trailing slash. GET /openapi.yaml lists them",
		Help:   "Nothing exists at this path. If the error has the field `unknown_path`, the API has no such endpoint: check the address."})
	MethodNotAllowed = define(Problem{Slug: "method-not-allowed", Title: "Method not allowed", Status: http.StatusMethodNotAllowed,
		Detail: "use a method listed in the Allow header",
		Help:   "The path does not support this HTTP method. Use one that `Allow` lists."})
	RequestTimeout = define(Problem{Slug: "request-timeout", Title: "The request took too long", Status: http.StatusRequestTimeout, Retryable: true,
		Detail: "the body did not arrive in time, and the request had no effect: send it again, or a smaller one",
		Help:   "The body did not arrive in time, and the request had no effect. Retry it."})
	// Cancelled, DuplicateResource, ResourceGone and SameRequest have no Detail. They are recorded as a key's response,
	// so package fsm builds their bytes, which must never change.
	Cancelled = define(Problem{Slug: "cancelled", Title: "The request was cancelled", Status: http.StatusConflict,
		Help: "The key was cancelled, so the request will not run. Use a new key for a new request."})
	Completed = define(Problem{Slug: "completed", Title: "The request has already completed", Status: http.StatusConflict,
		Detail: "the request has run, and cannot be cancelled: send it again, with the same key, to get its recorded response",
		Help:   "The request has already run, so it cannot be cancelled. Retry it with the same key to get its recorded response."})
	Conflict = define(Problem{Slug: "conflict", Title: "Conflict with the cluster's current state", Status: http.StatusConflict,
		Help: "The current state of the key or the cluster does not allow this operation. Follow the advice in `detail`."})
	CredentialChanged = define(Problem{Slug: "credential-changed", Title: "The request was sent with another token before", Status: http.StatusConflict,
		Detail: "the request may have run under an earlier token or session, and does not run again: do not use a new key. Send it with the earlier token, or check its outcome with the service. " +
			"If another customer has sent the same key and body, the operator can allow that with renewed-token: run, provided that no retry ever comes with other credentials or another caller id",
		Help: "The same key and request may already have run under an earlier token. Retry with that token, or ask the service for the outcome, but do not use a new key."})
	DuplicateResource = define(Problem{Slug: "duplicate-resource", Title: "A resource with the same unique field exists", Status: http.StatusConflict,
		Help: "Another resource has the same value in a unique field. Use the resource that `resource_id` names, or change the value of `field`."})
	InProgress = define(Problem{Slug: "in-progress", Title: "A request is outstanding for this Idempotency-Key", Status: http.StatusConflict, Retryable: true, RetryAfter: 1,
		Detail: "another attempt holds the key: retry later, or send Prefer: wait=N",
		Help:   "The original request, or the same purchase under another key, is still in flight. Retry after `Retry-After`."})
	OutcomeUnknown = define(Problem{Slug: "outcome-unknown", Title: "The outcome of the request is unknown", Status: http.StatusConflict,
		Detail: "the request started and no response was recorded: it does not run again until an operator resolves the key, or its record expires",
		Help:   "The original request, which gets 504, may have taken effect, but no response was recorded. With `on-lapse: block`, retries get 409 until you resolve the key or it expires. With `on-lapse: retry`, a retry can run again."})
	ResourceGone = define(Problem{Slug: "resource-gone", Title: "The resource to replace does not exist", Status: http.StatusConflict,
		Help: "The resource that `replaces` names was deleted or replaced, has expired, or never existed. Nothing was stored. Read the current state, and use a new key."})
	SameRequest = define(Problem{Slug: "same-request", Title: "The same purchase was made under another key", Status: http.StatusConflict,
		Help: "The caller already made the same purchase under another key. To buy twice, send the error's `operation` in the header `Onced-Allow-Same`."})
	StaleFence = define(Problem{Slug: "stale-fence", Title: "The fencing token is stale", Status: http.StatusConflict,
		Detail: "the claim with this fencing token has expired or was replaced: nothing was changed",
		Help:   "The claim with this fencing token has ended or was replaced, so nothing was changed. Read the key to learn its state."})
	ResponseNotKept = define(Problem{Slug: "response-not-kept", Title: "The response was not kept", Status: http.StatusGone,
		Detail: "the request ran once; its response was too large to store, was streamed, or was erased",
		Help:   "The request ran, but its response was too large, was a stream, or was erased. Get the result from the service."})
	TooLarge = define(Problem{Slug: "too-large", Title: "The request is too large", Status: http.StatusRequestEntityTooLarge,
		Detail: "the body is over the limit: nothing was claimed",
		Help:   "The body exceeds the size limit, so the request did not run. Send a smaller body. A client that reads only after it has sent everything may see a broken connection instead."})
	UnsupportedMediaType = define(Problem{Slug: "unsupported-media-type", Title: "Unsupported media type", Status: http.StatusUnsupportedMediaType,
		Detail: "send the body as application/json, in UTF-8",
		Help:   "The API cannot read the body. Send `application/json` in UTF-8."})
	KeyReused = define(Problem{Slug: "key-reused", Title: "Idempotency-Key is already used", Status: http.StatusUnprocessableEntity,
		Detail: "another request was sent under this key: use a new key for a new request",
		Help:   "The key was already used for a different request. Use a new key for a new request, and repeat a retry unchanged."})
	// CallerOverloaded is Overloaded for the requests of one caller. Clients treat both alike, so they share a slug.
	CallerOverloaded = define(Problem{Slug: "overloaded", Title: "Too many requests in flight", Status: http.StatusTooManyRequests, Retryable: true, RetryAfter: 1,
		Detail: "this caller has too many requests in flight at this node: nothing was claimed, retry later",
		Help:   "This caller has too many requests in flight, so the request did not run. Retry after `Retry-After`."})
	Internal = define(Problem{Slug: "internal", Title: "Internal error", Status: http.StatusInternalServerError,
		Detail: "internal error: see the node's log. Send the same request again, with the same key", Retryable: true,
		Help: "onced had an internal error, and its log has the details. Retry with the same key."})
	UpstreamFailed = define(Problem{Slug: "upstream-failed", Title: "No response from the upstream", Status: http.StatusBadGateway,
		Detail: "the request was forwarded and got no response: it may have taken effect",
		Help:   "The service failed or did not respond, and unless `retryable` is true, the request may have taken effect. Retry only with the same key."})
	UpstreamUnreachable = define(Problem{Slug: "upstream-unreachable", Title: "The upstream cannot be reached", Status: http.StatusBadGateway, Retryable: true,
		Detail: "no connection to the upstream could be made: nothing was sent to it, so the request can be repeated",
		Help:   "The gateway could not connect to the service, and sent nothing. Retry the request."})
	Overloaded = define(Problem{Slug: "overloaded", Title: "Too many requests in flight", Status: http.StatusServiceUnavailable, Retryable: true, RetryAfter: 1,
		Detail: "this node has too many requests in flight: nothing was claimed, retry later",
		Help:   "The node or gateway has too many requests in flight, has full buffers, or gets more new keys than the cluster can store. This try did not run, so retry after `Retry-After`."})
	Unavailable = define(Problem{Slug: "unavailable", Title: "The cluster is not available", Status: http.StatusServiceUnavailable, Retryable: true, RetryAfter: 1,
		Detail: "a quorum of the nodes did not respond in time: send the same request again, with the same key",
		Help:   "The node or gateway is not ready, a quorum did not respond in time, or a dependency such as `caller-url` is down. Retry with the same key, at another node if you can."})
	QuotaExceeded = define(Problem{Slug: "quota-exceeded", Title: "Storage quota exceeded", Status: http.StatusInsufficientStorage,
		Detail: "the store has reached its maximum size: new keys are refused until there is free space, and nothing was claimed. Retries of known keys still work",
		Help:   "The store has reached `max-store`, so new keys and some deletes are refused. Raise the limit, or wait until keys expire."})
	LoopDetected = define(Problem{Slug: "loop-detected", Title: "Proxy loop detected", Status: http.StatusLoopDetected,
		Detail: "the upstream sends requests back to this gateway: set the upstream to the service itself",
		Help:   "The request passed through this service's gateway twice. Set `upstream` to the service itself."})
)

// The Retry-After with which an overloaded node refuses a new key is in this range. With 1 s, a node
// only has too many requests in flight, which can pass in a moment.
const MinOverloadPause, MaxOverloadPause = 2 * time.Second, 30 * time.Second

// ProblemType is the prefix of every type, and ProblemMedia the media type of a problem.
const (
	ProblemType  = "urn:onced:"
	ProblemMedia = "application/problem+json"
)

func (p *Problem) Type() string { return ProblemType + p.Slug }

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

// UntilRecorded returns p for a request that may still run, or whose response the cluster has not
// accepted yet: the client should retry.
func (p *Problem) UntilRecorded() *Problem {
	return p.WithRetry(p.Detail + "; its response may still be recorded, so send the same request again")
}

// LostInRestore is OutcomeUnknown for the cancellation of a key that has no record, soon after a
// restore.
var LostInRestore = OutcomeUnknown.With("the cluster was restored from a backup, and the request may have run after that backup was taken: nothing was cancelled. Check its outcome with the service")

// CompletedWith returns Completed for a request whose response had this status.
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

// ProblemOfBody returns the response to a request whose body could not be read because of err. It
// closes the connection, as the rest of the body is not read.
func ProblemOfBody(w http.ResponseWriter, err error) *Problem {
	w.Header().Set("Connection", "close")
	if over, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return ProblemOfSize(over.Limit)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return RequestTimeout
	}
	return BadRequest.With("the body is incomplete or malformed: the request had no effect")
}

// ProblemOfSize returns the response to a body of more than limit bytes.
func ProblemOfSize(limit int64) *Problem {
	return TooLarge.With(fmt.Sprintf("the body is over the limit of %d bytes: the request had no effect", limit))
}

// IsFromOlderNode reports whether detail is how an older node refuses a field of a create, or ?erase=true.
// Such a node has done nothing, and another may accept the request. Its advice must not reach the user:
// a ttl "under data" would be stored, and without "erase" a copy of the data stays readable.
func IsFromOlderNode(detail string) bool {
	field, _, _ := strings.Cut(strings.TrimPrefix(detail, `the body has no field "`), `"`)
	return field == "ttl" || field == "replaces" || field == "expires_in" || strings.HasPrefix(detail, `the query parameter "erase" is not known`)
}

// OlderNode is what to say instead of such a detail.
const OlderNode = "a node runs an older release, which lacks a feature that this call needs: upgrade all nodes first"
