// Package protocol has what the API, the gateway and the middleware of package client have in common:
// how a key is written, what a response means for retries, which headers are recorded, and what
// errors look like. It imports no other package of onced.
package protocol

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"hash"
	"io"
	"maps"
	"mime/multipart"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file is about requests: how a retry is recognised (by a hash, its fingerprint), how long a
// client wants to wait, how it cancels a key, and how a body is read.

// Digest is a SHA-256 over a list of parts. Before each part comes its length in 8 bytes, big
// endian, so two different lists never hash the same bytes.
type Digest struct{ hash.Hash }

// NewDigest returns the digest of no parts.
func NewDigest() Digest { return Digest{sha256.New()} }

// Add adds a part, and returns d.
func (d Digest) Add(part []byte) Digest {
	_, _ = d.Write(binary.BigEndian.AppendUint64(nil, uint64(len(part))))
	_, _ = d.Write(part)
	return d
}

// HashHex returns the first size bytes of the SHA-256 of text, in hexadecimal digits.
func HashHex(text string, size int) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:size])
}

// maxParts limits the work for a multipart body: one with 1000 parts or more is compared by its
// bytes. Fingerprints are stored, so if this limit changed, some retries would look like other
// requests.
const maxParts = 1000

// DigestOfParts returns a hash of the parts of a multipart body, without the boundary, which
// changes each time a client encodes the body. What stands before the first part and after the last
// one is ignored (RFC 2046, section 5.1.1). It returns false if the body is no valid multipart
// body, or has too many parts: compare its bytes then.
func DigestOfParts(media, boundary string, body []byte) ([]byte, bool) {
	if !strings.HasPrefix(media, "multipart/") {
		return nil, false
	}
	all := NewDigest()
	in := multipart.NewReader(bytes.NewReader(body), boundary)
	for range maxParts {
		part, err := in.NextRawPart()
		if err == io.EOF { // exactly io.EOF, not wrapped: the body ends as it should
			return all.Sum(nil), true
		}
		if err != nil {
			return nil, false
		}
		header, content := NewDigest(), sha256.New()
		for _, name := range slices.Sorted(maps.Keys(part.Header)) {
			for _, value := range part.Header[name] {
				header.Add([]byte(name)).Add([]byte(value))
			}
		}
		if _, err := io.Copy(content, part); err != nil {
			return nil, false
		}
		all.Add(header.Sum(nil)).Add(content.Sum(nil))
	}
	return nil, false
}

// OtherSlash returns r with its path's trailing slash removed, or with one added. Many services
// redirect from one of these paths to the other (307 or 308). The client follows with the same key,
// so the key belongs to the path where the request ran. But a retry begins at the first path again:
//
//	POST /orders    307 to /orders/, so the key is free again
//	POST /orders/   201, which is recorded, and does not reach the client
//	POST /orders    seems to reuse the key for another request
//
// So a key that seems to belong to another request is also compared with OtherSlash.
func OtherSlash(r *http.Request) *http.Request {
	change := func(path string) string {
		if shorter, ok := strings.CutSuffix(path, "/"); ok {
			return shorter
		}
		return path + "/"
	}
	other, target := *r, *r.URL
	target.RawPath = change(target.EscapedPath())
	target.Path, _ = url.PathUnescape(target.RawPath) // EscapedPath is always valid
	other.URL = &target
	if path, _, _ := strings.Cut(r.RequestURI, "?"); path != "" {
		other.RequestURI = change(path) + r.RequestURI[len(path):]
	}
	return &other
}

// Credential returns the value of Authorization in its usual spelling: "Bearer t" for "bearer  t".
// The scheme may be in any case, and followed by several spaces (RFC 9110, section 11.4).
func Credential(s string) string {
	scheme, rest, found := strings.Cut(s, " ")
	if !found {
		return s
	}
	scheme = http.CanonicalHeaderKey(scheme)
	return cmp.Or(mixedCase[scheme], scheme) + " " + strings.TrimLeft(rest, " ")
}

// mixedCase has the schemes whose usual spelling differs from that of a header name.
var mixedCase = map[string]string{"Apikey": "ApiKey", "Dpop": "DPoP", "Oauth": "OAuth"}

// PreferredWait returns how long the client allows to wait, by the first Prefer: wait=N (RFC 7240).
// It is at most limit. It returns 0 and false if there is none, or if it is malformed.
func PreferredWait(h http.Header, limit time.Duration) (wait time.Duration, preferred bool) {
	wait, preferred = Seconds(preference(h, "wait"))
	return min(wait, limit).Truncate(time.Second), preferred
}

// PrefersMinimal reports whether a request has PreferMinimal.
func PrefersMinimal(h http.Header) bool { return preference(h, "return") == "minimal" }

// preference returns the value of the first preference with this name, or "".
func preference(h http.Header, wanted string) string {
	for _, line := range h["Prefer"] {
		for line != "" {
			var preference string
			preference, line = cutUnquoted(line, ',')
			preference, _ = cutUnquoted(preference, ';')
			name, value, _ := strings.Cut(preference, "=")
			if strings.EqualFold(strings.Trim(name, " \t"), wanted) {
				return strings.Trim(value, " \t")
			}
		}
	}
	return ""
}

// FormatWait returns the value of Prefer or Preference-Applied for a wait.
func FormatWait(wait time.Duration) string {
	return "wait=" + strconv.Itoa(int(wait/time.Second))
}

// cutUnquoted cuts s at the first separator outside of quotes.
func cutUnquoted(s string, separator byte) (before, after string) {
	quoted := false
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '"':
			quoted = !quoted
		case s[i] == '\\' && quoted:
			i++
		case s[i] == separator && !quoted:
			return s[:i], s[i+1:]
		}
	}
	return s, ""
}

// maxSeconds is more than any limit of a wait.
const maxSeconds = 1 << 31

// Seconds parses a number of seconds, bare or quoted. It returns 0 and false if s is malformed.
func Seconds(s string) (n time.Duration, valid bool) {
	if len(s) > 1 && s[0] == '"' && s[len(s)-1] == '"' {
		s = s[1 : len(s)-1]
	}
	if s == "" || strings.Trim(s, "0123456789") != "" {
		return 0, false
	}
	whole, _ := strconv.ParseInt(s, 10, 64) // too many digits give the largest number
	return time.Duration(min(whole, maxSeconds)) * time.Second, true
}

// CancelPath is where clients cancel a key. While it stays cancelled, its request does not run:
//
//	POST /.well-known/onced/cancel
//	Authorization: as in the request
//	Idempotency-Key: as in the request
//
//	{"method":"POST","path":"/charges"}
//
// The response is 200, or a 409 that says why the key cannot be cancelled.
//
// Cancelling has a path of its own because a gateway of an older release would ignore a header, and
// run the request that is to be cancelled.
const CancelPath = "/.well-known/onced/cancel"

// CancelsForNobody refuses a cancellation without a credential, which could cancel the key of any such caller.
var CancelsForNobody = NamespaceRequired.With("send the credential of the request to cancel: without one, callers share their keys")

// RequestToCancel returns the request that r asks to cancel. It has the headers of r, and the
// method and path that the body of r names, since a namespace can depend on all of these. Its own
// body is not known.
func RequestToCancel(r *http.Request, body []byte) (*http.Request, error) {
	var asked struct{ Method, Path string }
	if err := json.Unmarshal(body, &asked); err != nil || asked.Path == "" {
		return nil, BadRequest.With(`send a JSON body that names the request to cancel: {"method":"POST","path":"/charges"}`)
	}
	at, err := url.ParseRequestURI(asked.Path)
	if err != nil || asked.Path[0] != '/' {
		return nil, BadRequest.With("path: begin it with /, as in the request to cancel")
	}
	request := *r
	request.Method, request.URL, request.RequestURI = cmp.Or(asked.Method, http.MethodPost), at, asked.Path
	return &request, nil
}

// SendCancelled tells the client that a key is cancelled. sent is the key as the client sent it, and left is
// how long it stays cancelled.
func SendCancelled(w http.ResponseWriter, sent string, left time.Duration, pages Pages) {
	h := w.Header()
	pages.Allow(h)
	h.Set(KeyHeader, sent)
	h.Set("Content-Type", "application/json")
	(&Response{Left: left}).SetReplayHeaders(h)
	_, _ = w.Write([]byte(`{"state":"cancelled"}` + "\n")) // the client may have disconnected
}

// ReadBody reads the whole body of r. It fails if the body has more than limit bytes. The error is
// a *Problem.
func ReadBody(w http.ResponseWriter, r *http.Request, limit int64) ([]byte, error) {
	if r.Body == nil {
		return nil, nil
	}
	if r.ContentLength > limit {
		return nil, ProblemOfBody(w, &http.MaxBytesError{Limit: limit})
	}
	// Allocate up to 64 KiB at first, as a client may announce more than it sends. ReadFrom
	// needs MinRead bytes more to find the end.
	var body bytes.Buffer
	body.Grow(int(min(max(r.ContentLength, 0), 64<<10)) + bytes.MinRead)
	if _, err := body.ReadFrom(http.MaxBytesReader(w, r.Body, limit)); err != nil {
		return nil, ProblemOfBody(w, err)
	}
	return body.Bytes(), nil
}

// SlashRedirect returns the path to which a response redirects, if that differs from the requested
// path only by a trailing slash. Otherwise it returns "". Django redirects /outcome to /outcome/.
func SlashRedirect(requested string, status int, h http.Header) string {
	to, err := url.Parse(h.Get("Location"))
	if status/100 != 3 || err != nil || to.Path != requested+"/" && to.Path+"/" != requested {
		return ""
	}
	return to.Path
}
