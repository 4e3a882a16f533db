// This file has the rules for a service's answers: what a status means for retries (Meaning), how a
// recorded answer is replayed (Answer), and what web pages of other origins may read (Pages).

package rules

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
)

// Meaning is what a service's answer means for retries.
type Meaning int

// The meanings of an answer.
const (
	Final       Meaning = iota // every retry gets this answer
	NothingDone                // a retry runs
	Unknown                    // the outcome is unknown
)

// Answers are a service's settings about the meaning of its answers.
type Answers struct {
	Recorded, NotRecorded []int // statuses that are Final, and NothingDone
	Unknown               []int // statuses that are Unknown
	Retry                 bool  // after an unknown outcome, a retry runs; if false, the key is blocked
	MayHaveRun            bool  // an earlier attempt of this request may have done the work
}

// OutcomeHeader is how a service says what became of a request. In the answer to the request itself
// it overrides the status: none says that nothing was done, and pending that the outcome is unknown.
// Clients do not get it.
const OutcomeHeader = "Onced-Outcome"

// says reports whether an answer has this word in OutcomeHeader.
func says(h http.Header, word string) bool { return strings.EqualFold(h.Get(OutcomeHeader), word) }

// elsewhere are statuses that send the client to another address, with the same method, body and
// key: the work is still to be done there. 301, 302 and 303 are final, as shops use them to answer
// a form that was accepted.
var elsewhere = []int{http.StatusTemporaryRedirect, http.StatusPermanentRedirect, http.StatusMisdirectedRequest}

// StatusMistake says what is wrong with a status in one of the lists, or "".
func StatusMistake(status int) string {
	if status < 300 || status > 599 {
		return "use statuses from 300 to 599: those below are always recorded"
	}
	return ""
}

// MeaningOf returns the meaning of an answer. Most are final: a 201, and also a 402 or a 500. After
// a 429, say, nothing was done, and a retry runs. OutcomeHeader takes precedence, and then the
// service's settings.
func (a Answers) MeaningOf(status int, h http.Header) Meaning {
	switch {
	case says(h, "none"):
		return NothingDone
	case says(h, "pending"):
		return Unknown
	case slices.Contains(a.Recorded, status):
		return Final
	case slices.Contains(a.NotRecorded, status):
		return NothingDone
	case slices.Contains(a.Unknown, status):
		return Unknown
	case slices.Contains(elsewhere, status), status == http.StatusTooManyRequests, status == http.StatusTooEarly:
		return NothingDone
	case status == http.StatusUnauthorized: // the client renews its token, and sends the request again
		return NothingDone
	case status == http.StatusConflict && a.MayHaveRun: // a service answers so while the earlier attempt still works
		return NothingDone
	case status == http.StatusServiceUnavailable && h.Get("Retry-After") != "":
		return NothingDone
	case status == http.StatusRequestTimeout:
		return Unknown
	// With Retry the service says that its work is safe to repeat, so its errors are not final. Nor is
	// a 4xx with Retry-After: the service may answer so while it still works on an earlier attempt.
	case a.Retry && (status >= http.StatusInternalServerError ||
		status >= http.StatusBadRequest && h.Get("Retry-After") != ""):
		return NothingDone
	}
	return Final
}

// LeavesDoubt reports whether the work may have been done although the answer means NothingDone. The key
// is then marked "may have run" when it is released.
func (a Answers) LeavesDoubt(status int, h http.Header) bool {
	return a.Retry && status >= http.StatusInternalServerError && !says(h, "none")
}

// MayHaveRunHeader is "true" in a release of the Key API that marks the key so. It is a header
// because nodes up to release 0.3.0 refuse unknown JSON fields.
const MayHaveRunHeader = "Onced-May-Have-Run"

// MeaningOfOutcome returns the meaning of a status that the service names when it is asked what
// became of a request. The list Unknown does not apply: if the service says that it had answered
// 500, it would say so again.
func (a Answers) MeaningOfOutcome(status int, h http.Header) Meaning {
	a.Unknown = nil
	return a.MeaningOf(status, h)
}

// OriginMistake says what is wrong with a configured origin, or "". It must be written exactly as
// browsers send it.
func OriginMistake(origin string) string {
	if origin == "*" {
		return ""
	}
	u, err := url.Parse(origin)
	if err != nil || u.Scheme == "" || u.Host == "" {
		return "use scheme and host, such as https://shop.example, or * for all"
	}
	host := strings.ToLower(u.Host)
	if port := map[string]string{"http": ":80", "https": ":443"}[u.Scheme]; port != "" {
		host = strings.TrimSuffix(host, port)
	}
	if usual := u.Scheme + "://" + host; usual != origin {
		return "browsers send it as " + usual
	}
	return ""
}

// Answer is the recorded answer to a request. Send changes it, so it serves one request only.
type Answer struct {
	Status int
	Header http.Header // with canonical names
	Body   []byte
	// Dropped: the body was not kept. Digest, in hex, is that of the whole response, if it is
	// known.
	Dropped bool
	Digest  string
	// Left is how much longer the record is kept.
	Left time.Duration
	// Replayed: it is the answer to an earlier request.
	Replayed bool
}

// Send sends the answer. sent is the key as the client sent it. pages says which web pages may read
// it. If the body was not kept, Send sends nothing and returns ResponseNotKept.
func (a *Answer) Send(w http.ResponseWriter, r *http.Request, sent string, pages Pages) error {
	if a.Dropped {
		return NotKept(a.Status, a.Digest)
	}
	if a.Replayed {
		a.fitEncoding(r.Header["Accept-Encoding"])
	}
	h := w.Header()
	a.restore(h, r.Header.Get("Origin"))
	h.Set(KeyHeader, sent)
	a.Mark(h)
	pages.Allow(h) // a settled answer has no CORS headers, and others may have those of another page
	if BodyAllowed(a.Status) {
		h.Set("Content-Length", strconv.Itoa(len(a.Body)))
	}
	w.WriteHeader(a.Status)
	// The client may have disconnected.
	_, _ = w.Write(a.Body)
	return nil
}

// Refusal returns the problem in a if onced itself refused the request, and nil otherwise. A
// refused request never ran: it was cancelled, or it repeats a purchase that has another key.
func (a *Answer) Refusal() *Problem {
	if a.Status != http.StatusConflict || a.Header.Get("Content-Type") != ProblemMedia {
		return nil
	}
	p := &Problem{Status: a.Status}
	var body struct{ Type, Title, Detail string }
	err := json.Unmarshal(a.Body, &body)
	p.Slug, p.Title, p.Detail = strings.TrimPrefix(body.Type, ProblemType), body.Title, body.Detail
	if err != nil || !p.Is(Cancelled) && !p.Is(SameRequest) {
		return nil
	}
	return p
}

// restore copies the recorded headers to h. Recorded CORS headers allow the page of the first
// request to read the answer. So another page gets them only if they allow every page. If an outer
// handler has set CORS headers of its own, those stay.
func (a *Answer) restore(h http.Header, origin string) {
	allowed := a.Header.Get(allowOrigin)
	readable := h.Get(allowOrigin) == "" && (allowed == "*" || allowed == origin)
	ours := http.Header{"Vary": h["Vary"], "Preference-Applied": h["Preference-Applied"]} // lists, of which both have a part
	for name, values := range a.Header {
		if readable || !strings.HasPrefix(name, crossOrigin) {
			h[name] = values
		}
	}
	for name, lines := range ours {
		for _, line := range lines {
			if !slices.Contains(h[name], line) {
				h.Add(name, line)
			}
		}
	}
	if allowed != "" {
		varyByOrigin(h)
	}
	KeepType(h)
}

// KeepType keeps net/http from adding a Content-Type to an answer that has none.
func KeepType(h http.Header) {
	if len(h["Content-Type"]) == 0 {
		h["Content-Type"] = nil
	}
}

// Mark sets the headers that say how long the record is kept, and whether this is a replay.
func (a *Answer) Mark(h http.Header) {
	// Set directly, since Set would write the name as Idempotency-Ttl.
	h[TTLHeader] = []string{strconv.FormatInt(int64(max(0, a.Left)/time.Second), 10)}
	if a.Replayed {
		h.Set(ReplayedHeader, "true")
	}
}

// NotKept returns the error for a retry of a request whose response was not kept. digest may be "".
func NotKept(status int, digest string) *Problem {
	p := *ResponseNotKept
	p.Fields = []Field{{"original_status", []byte(strconv.Itoa(status))}}
	if digest != "" {
		p.Fields = append(p.Fields, Field{"original_digest", []byte(`"` + digest + `"`)})
	}
	return &p
}

// maxPlain limits the size of a body that is decompressed for a replay.
const maxPlain = 32 << 20

// fitEncoding decompresses a recorded answer for a client that cannot read gzip. The first request
// may have come from a browser, and its retry from curl:
//
//	Accept-Encoding: gzip   Content-Encoding: gzip, ETag: "x", 200 bytes of gzip
//	(none)                  ETag: W/"x", 900 bytes of JSON
//
// A strong ETag stands for exactly these bytes, so it becomes a weak one (RFC 9110, section 8.8.3).
// Both replays say by Vary what they depend on. An answer stays as it was recorded if it has
// another encoding, Cache-Control: no-transform, or a digest, which is that of the recorded bytes.
func (a *Answer) fitEncoding(accepted []string) {
	if encoding := a.Header["Content-Encoding"]; len(encoding) != 1 || !isGzip(encoding[0]) || httpguts.HeaderValuesContainsToken(a.Header["Cache-Control"], "no-transform") {
		return
	}
	if a.Header["Content-Digest"] != nil || a.Header["Repr-Digest"] != nil { // RFC 9530
		return
	}
	if vary := a.Header["Vary"]; !httpguts.HeaderValuesContainsToken(vary, "Accept-Encoding") && !slices.Contains(vary, "*") {
		a.Header["Vary"] = append(slices.Clip(vary), "Accept-Encoding")
	}
	if acceptsGzip(accepted) {
		return
	}
	r, err := gzip.NewReader(bytes.NewReader(a.Body))
	if err != nil {
		return
	}
	plain, err := io.ReadAll(io.LimitReader(r, maxPlain+1))
	if err != nil || len(plain) > maxPlain {
		return
	}
	a.Body = plain
	delete(a.Header, "Content-Encoding")
	if tag := a.Header.Get("Etag"); strings.HasPrefix(tag, `"`) {
		a.Header["Etag"] = []string{"W/" + tag}
	}
}

func isGzip(coding string) bool {
	return strings.EqualFold(coding, "gzip") || strings.EqualFold(coding, "x-gzip")
}

// acceptsGzip reports whether Accept-Encoding allows gzip. A client without that header could read
// anything by the standard. In fact it is one that reads plain bodies only, such as curl.
func acceptsGzip(lines []string) bool {
	any := false
	for item := range strings.SplitSeq(strings.Join(lines, ","), ",") {
		coding, weight, _ := strings.Cut(strings.ReplaceAll(item, " ", ""), ";")
		allowed := weight == "" || strings.Trim(strings.TrimPrefix(strings.ToLower(weight), "q="), "0.") != ""
		if isGzip(coding) {
			return allowed
		}
		any = any || coding == "*" && allowed
	}
	return any
}

// Headers of requests and answers.
const (
	// KeyHeader carries the key.
	KeyHeader = "Idempotency-Key"
	// TTLHeader has the number of seconds for which the record is still kept.
	TTLHeader = "Idempotency-TTL"
	// ReplayedHeader is "true" if the answer is that of an earlier request.
	ReplayedHeader = "Idempotent-Replayed"
)

// crossOrigin is the prefix of the CORS headers, which say which pages may read the response.
const (
	crossOrigin   = "Access-Control-"
	allowOrigin   = crossOrigin + "Allow-Origin"
	exposeHeaders = crossOrigin + "Expose-Headers"
)

// IsEventStream reports whether an answer is a stream of events, which has no end of its own.
func IsEventStream(h http.Header) bool {
	media, _, _ := strings.Cut(h.Get("Content-Type"), ";")
	return strings.EqualFold(strings.TrimSpace(media), "text/event-stream")
}

// BodyAllowed reports whether an answer of this status may have a body (RFC 9110, section 6.4.1).
func BodyAllowed(status int) bool {
	return status >= 200 && status != http.StatusNoContent && status != http.StatusNotModified
}

// Pages says which web pages of other origins may read recorded answers, and onced's own errors and
// headers (CORS). CORS headers that the service itself sets are passed on, and replayed.
type Pages struct {
	Origin string   // the origin of the page that sent the request, or ""
	Listed []string // the allowed origins; "*" allows all, without cookies and other credentials
}

// exposed are the headers of onced that a page may read.
const exposed = KeyHeader + ", " + TTLHeader + ", " + ReplayedHeader + ", Preference-Applied, Retry-After"

// Allow lets an allowed page read a recorded answer, or one of onced's own. If h already says who
// may read it, that stays.
func (p Pages) Allow(h http.Header) {
	if len(p.Listed) == 0 || h.Get(allowOrigin) != "" {
		p.Expose(h)
		return
	}
	varyByOrigin(h)
	switch {
	case p.Origin == "":
	case slices.Contains(p.Listed, p.Origin):
		h.Set(allowOrigin, p.Origin)
		h.Set(crossOrigin+"Allow-Credentials", "true")
	case slices.Contains(p.Listed, "*"):
		h.Set(allowOrigin, "*")
	}
	p.Expose(h)
}

// Expose lets an allowed page read onced's headers in an answer of the service.
func (p Pages) Expose(h http.Header) {
	listed := slices.Contains(p.Listed, p.Origin) || slices.Contains(p.Listed, "*")
	if listed && h.Get(allowOrigin) != "" && !slices.Contains(h[exposeHeaders], exposed) {
		h.Add(exposeHeaders, exposed)
		if h.Get("WWW-Authenticate") != "" { // by which a page knows that it must renew its token
			h.Add(exposeHeaders, "WWW-Authenticate")
		}
	}
}

// varyByOrigin tells caches that an answer depends on the origin of the request.
func varyByOrigin(h http.Header) {
	if !httpguts.HeaderValuesContainsToken(h["Vary"], "Origin") {
		h.Add("Vary", "Origin")
	}
}
