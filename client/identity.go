package client

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/onced/onced/internal/rules"
)

// To the middleware, a request is a retry of another one if three things are the same: the key that
// the client sent, the namespace (who sends it), and the fingerprint (what it asks for). Another
// namespace makes it another key. Another fingerprint is an error: the key was used for two
// requests.

// AuthorizationNamespace is the default of MiddlewareConfig.Namespace. Each value of Authorization
// has a namespace of its own, so a new credential begins a new one. Requests with neither
// Authorization nor Cookie share one namespace. A request with only a Cookie is refused, since the
// cookie may say who the caller is.
func AuthorizationNamespace(r *http.Request) (string, error) {
	if lines := r.Header.Values("Authorization"); slices.ContainsFunc(lines, func(s string) bool { return s != "" }) {
		d := rules.NewDigest()
		for _, line := range lines {
			d.Add([]byte(line))
		}
		return "authorization " + hex.EncodeToString(d.Sum(nil)), nil
	}
	if len(r.Header.Values("Cookie")) > 0 {
		return "", errors.New("the request has a Cookie and no Authorization")
	}
	return sharedNamespace, nil
}

// sharedNamespace is that of all callers without a credential.
const sharedNamespace = "default"

// withUsualAuthorization returns r with the usual spelling of Authorization, "Bearer t" for "bearer
// t", so that both have the same namespace. It returns r itself if nothing changes.
func withUsualAuthorization(r *http.Request) *http.Request {
	lines := r.Header["Authorization"]
	if len(lines) != 1 {
		return r
	}
	credential := rules.Credential(lines[0])
	if credential == lines[0] {
		return r
	}
	u := *r
	u.Header = r.Header.Clone()
	u.Header.Set("Authorization", credential)
	return &u
}

func hashHex(s string) string {
	sum := sha256.Sum256([]byte(s))
	return hex.EncodeToString(sum[:])
}

// RequestFingerprint is the default of MiddlewareConfig.Fingerprint. Two requests are the same if
// they have the same method, path, query, media type and body. The order of query names does not
// matter. A multipart body is compared part by part, since its boundary may change. The path is the
// one that the client sent, also behind http.StripPrefix.
func RequestFingerprint(r *http.Request, body []byte) string {
	media := r.Header.Get("Content-Type")
	if name, parameters, err := mime.ParseMediaType(media); err == nil {
		if sum, ok := rules.DigestOfParts(name, parameters["boundary"], body); ok {
			delete(parameters, "boundary")
			// With "parts" it differs from the fingerprint of a body that consists of sum.
			return fingerprintOf(r, mediaType(mime.FormatMediaType(name, parameters)), sum, []byte("parts"))
		}
	}
	// Other bodies are compared byte by byte. Their fingerprint is the same as in release 0.1.0.
	return formerFingerprint(r, body)
}

// askedPath returns the path that the client sent, also behind http.StripPrefix.
func askedPath(r *http.Request) string {
	if asked, err := url.ParseRequestURI(r.RequestURI); err == nil {
		return asked.EscapedPath()
	}
	return r.URL.EscapedPath()
}

// fingerprintOf hashes method, path, query, media type and content of a request.
func fingerprintOf(r *http.Request, media string, content ...[]byte) string {
	d := rules.NewDigest().Add([]byte(r.Method)).Add([]byte(askedPath(r)))
	pairs := queryPairs(r.URL.RawQuery)
	d.Add(binary.BigEndian.AppendUint64(nil, uint64(len(pairs))))
	for _, pair := range pairs {
		d.Add([]byte(pair[0])).Add([]byte(pair[1]))
	}
	d.Add([]byte(media))
	for _, part := range content {
		d.Add(part)
	}
	return hex.EncodeToString(d.Sum(nil))
}

// queryPairs returns the names and values of a query, unescaped if possible and sorted by name.
// Values of the same name keep their order, which may have a meaning.
func queryPairs(raw string) [][2]string {
	var pairs [][2]string
	for part := range strings.SplitSeq(raw, "&") {
		if part == "" {
			continue
		}
		name, value, _ := strings.Cut(part, "=")
		pairs = append(pairs, [2]string{unescaped(name), unescaped(value)})
	}
	slices.SortStableFunc(pairs, func(a, b [2]string) int { return cmp.Compare(a[0], b[0]) })
	return pairs
}

func unescaped(s string) string {
	if plain, err := url.QueryUnescape(s); err == nil {
		return plain
	}
	return s
}

// mediaType returns s in one spelling, whatever its order, case and quotes. It returns s itself if
// that is no media type.
func mediaType(s string) string {
	name, parameters, err := mime.ParseMediaType(s)
	if err != nil {
		return s
	}
	if charset, ok := parameters["charset"]; ok {
		parameters["charset"] = strings.ToLower(charset)
	}
	if formatted := mime.FormatMediaType(name, parameters); formatted != "" {
		return formatted
	}
	return s
}
