package protocol

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
)

// Response is the recorded response to a request. Send changes it, so it serves one request only.
type Response struct {
	Status int
	Header http.Header // with canonical names
	Body   []byte
	// Dropped: the body was not kept. Digest, in hex, is that of the whole response, if it is
	// known.
	Dropped bool
	Digest  string
	// Left is how much longer the record is kept.
	Left time.Duration
	// Replayed: it is the response to an earlier request.
	Replayed bool
}

const (
	KeyHeader = "Idempotency-Key"
	// TTLHeader has the number of seconds for which the record is still kept.
	TTLHeader = "Idempotency-TTL"
	// ReplayedHeader is "true" if the response is that of an earlier request.
	ReplayedHeader = "Idempotent-Replayed"
)

// Send sends the response. sent is the key as the client sent it, and pages decides the CORS
// headers. If the body was not kept, Send sends nothing and returns ResponseNotKept.
func (res *Response) Send(w http.ResponseWriter, r *http.Request, sent string, pages Pages) error {
	if res.Dropped {
		return NotKept(res.Status, res.Digest)
	}
	if res.Replayed {
		res.fitEncoding(r.Header["Accept-Encoding"])
	}
	h := w.Header()
	res.restore(h, r.Header.Get("Origin"))
	h.Set(KeyHeader, sent)
	res.SetReplayHeaders(h)
	pages.Allow(h) // the recorded response may have no CORS headers for this page
	if BodyAllowed(res.Status) {
		h.Set("Content-Length", strconv.Itoa(len(res.Body)))
	}
	w.WriteHeader(res.Status)
	_, _ = w.Write(res.Body) // the client may have disconnected
	return nil
}

// Refusal returns the problem in a if onced itself refused the request, and nil otherwise. A
// refused request never ran: it was cancelled, or it repeats a purchase that has another key.
func (res *Response) Refusal() *Problem {
	if res.Status != http.StatusConflict || res.Header.Get("Content-Type") != ProblemMedia {
		return nil
	}
	p := &Problem{Status: res.Status}
	var body struct{ Type, Title, Detail string }
	err := json.Unmarshal(res.Body, &body)
	p.Slug, p.Title, p.Detail = strings.TrimPrefix(body.Type, ProblemType), body.Title, body.Detail
	if err != nil || !p.Is(Cancelled) && !p.Is(SameRequest) {
		return nil
	}
	return p
}

// restore copies the recorded headers to h. Recorded CORS headers allow the page of the first
// request to read the response. So another page gets them only if they allow every page. If an outer
// handler has set CORS headers of its own, those stay.
func (res *Response) restore(h http.Header, origin string) {
	allowed := res.Header.Get(allowOrigin)
	readable := h.Get(allowOrigin) == "" && (allowed == "*" || allowed == origin)
	alreadySet := http.Header{"Vary": h["Vary"], "Preference-Applied": h["Preference-Applied"]} // these are lists, so they are merged
	for name, values := range res.Header {
		if readable || !strings.HasPrefix(name, crossOrigin) {
			h[name] = values
		}
	}
	for name, lines := range alreadySet {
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

// KeepType keeps net/http from adding a Content-Type to a response that has none.
func KeepType(h http.Header) {
	if len(h["Content-Type"]) == 0 {
		h["Content-Type"] = nil
	}
}

// SetReplayHeaders sets the headers that say how long the record is kept, and whether this is a replay.
func (res *Response) SetReplayHeaders(h http.Header) {
	// Set directly, since Set would write the name as Idempotency-Ttl.
	h[TTLHeader] = []string{strconv.FormatInt(int64(max(0, res.Left)/time.Second), 10)}
	if res.Replayed {
		h.Set(ReplayedHeader, "true")
	}
}

// maxPlain limits the size of a body that is decompressed for a replay.
const maxPlain = 32 << 20

// fitEncoding decompresses a recorded response for a client that cannot read gzip. The first request
// may have come from a browser, and its retry from curl:
//
//	Accept-Encoding: gzip   Content-Encoding: gzip, ETag: "x", 200 bytes of gzip
//	(none)                  ETag: W/"x", 900 bytes of JSON
//
// A strong ETag stands for exactly these bytes, so it becomes a weak one (RFC 9110, section 8.8.3).
// Both forms get Vary: Accept-Encoding. A response is left unchanged if it has another encoding,
// Cache-Control: no-transform, or a digest header, which only fits the recorded bytes.
func (res *Response) fitEncoding(accepted []string) {
	if encoding := res.Header["Content-Encoding"]; len(encoding) != 1 || !isGzip(encoding[0]) || httpguts.HeaderValuesContainsToken(res.Header["Cache-Control"], "no-transform") {
		return
	}
	if slices.ContainsFunc([]string{"Content-Digest", "Repr-Digest", "Digest", "Content-Md5"}, func(name string) bool { return res.Header[name] != nil }) {
		return
	}
	if vary := res.Header["Vary"]; !httpguts.HeaderValuesContainsToken(vary, "Accept-Encoding") && !slices.Contains(vary, "*") {
		res.Header["Vary"] = append(slices.Clip(vary), "Accept-Encoding")
	}
	if acceptsGzip(accepted) {
		return
	}
	r, err := gzip.NewReader(bytes.NewReader(res.Body))
	if err != nil {
		return
	}
	plain, err := io.ReadAll(io.LimitReader(r, maxPlain+1))
	if err != nil || len(plain) > maxPlain {
		return
	}
	res.Body = plain
	delete(res.Header, "Content-Encoding")
	if tag := res.Header.Get("Etag"); strings.HasPrefix(tag, `"`) {
		res.Header["Etag"] = []string{"W/" + tag}
	}
}

func isGzip(coding string) bool {
	return strings.EqualFold(coding, "gzip") || strings.EqualFold(coding, "x-gzip")
}

// acceptsGzip reports whether Accept-Encoding allows gzip. A missing header counts as no: the
// standard allows any encoding then, but such clients, like curl, read only plain bodies.
func acceptsGzip(lines []string) bool {
	wildcard := false
	for item := range strings.SplitSeq(strings.Join(lines, ","), ",") {
		coding, weight, _ := strings.Cut(strings.ReplaceAll(item, " ", ""), ";")
		allowed := weight == "" || strings.Trim(strings.TrimPrefix(strings.ToLower(weight), "q="), "0.") != "" // not q=0 or q=0.0
		if isGzip(coding) {
			return allowed
		}
		wildcard = wildcard || coding == "*" && allowed
	}
	return wildcard
}

// IsEventStream reports whether a response is a stream of events, which has no end of its own.
func IsEventStream(h http.Header) bool {
	media, _, _ := strings.Cut(h.Get("Content-Type"), ";")
	return strings.EqualFold(strings.TrimSpace(media), "text/event-stream")
}

// BodyAllowed reports whether a response of this status may have a body (RFC 9110, section 6.4.1).
func BodyAllowed(status int) bool {
	return status >= 200 && status != http.StatusNoContent && status != http.StatusNotModified
}
