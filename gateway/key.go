package gateway

import (
	"bufio"
	"cmp"
	"errors"
	"io"
	"os"
	"strings"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// findKey sets the idempotency key of x, from a header or from a field of the body. It returns false
// if there is none, and the route does not require one. To search a body, it reads it into memory.
func (g *Gateway) findKey(x *exchange) (keyed bool, err error) {
	if x.route.KeyField == "" {
		x.id.Key, err = x.route.HeaderKey(x.r.Header)
	} else {
		err = g.findBodyKey(x)
	}
	x.key.Key = x.id.Key.Stored
	if errors.Is(err, rules.KeyMissing) && x.route.Key != config.KeyRequired {
		return false, nil
	}
	return err == nil, err
}

// findBodyKey sets the key from a field of the body, JSON or a form, and keeps the body in
// memory. The error is rules.KeyMissing if there is no key.
func (g *Gateway) findBodyKey(x *exchange) error {
	if encoding := x.r.Header.Get("Content-Encoding"); encoding != "" && !strings.EqualFold(encoding, "identity") {
		err := rules.KeyMissing.With("send the body without Content-Encoding: the key is its field " + x.route.KeyField)
		g.warnIfPassed(x, err)
		return err
	}
	if _, media, _ := identity.MediaType(x.r.Header); !identity.IsJSON(media) {
		return g.findUndeclaredKey(x, media == identity.FormMedia)
	}
	return g.readBodyKey(x)
}

// findUndeclaredKey is findBodyKey for a body that is not declared as JSON. Clients often send JSON
// like that: fetch says text/plain, curl -d says it is a form, and others say nothing. So it searches
// a form, and any body that begins with "{".
func (g *Gateway) findUndeclaredKey(x *exchange, declaredForm bool) error {
	missing := rules.KeyMissing.With("send JSON or a form with the key as its field " + x.route.KeyField)
	if !declaredForm {
		if isObject, err := g.beginsObject(x); err != nil || !isObject {
			return cmp.Or(err, error(missing))
		}
	}
	err := g.readBodyKey(x)
	if err == nil {
		err = x.id.CheckScope()
	}
	// Such a body may not be meant to have a key. So where keys are optional, these errors only mean "no key".
	if x.route.Key != config.KeyRequired && (errors.Is(err, rules.TooLarge) || errors.Is(err, rules.KeyInvalid) || errors.Is(err, rules.NamespaceRequired)) {
		g.warnIfPassed(x, err)
		x.w.Header().Del("Connection") // bufferBody has set it to "close" if the body was too long
		return missing
	}
	return err
}

func (g *Gateway) readBodyKey(x *exchange) error {
	if err := g.bufferBody(x, x.route.MaxRequest); err != nil {
		return err
	}
	key, err := x.route.BodyKey(x.r.Header, x.body)
	x.id.Key = key
	return err
}

func (g *Gateway) warnIfPassed(x *exchange, why error) {
	if x.route.Key != config.KeyRequired { // otherwise the request is refused
		wire.Traced(g.log, x.r).Warn("a request that may have a key in its body is passed through without one", "route", x.routeName(), "method", x.r.Method, "err", why)
	}
}

// beginsObject reports whether the body begins like a JSON object. The body can still be read from
// its beginning.
func (g *Gateway) beginsObject(x *exchange) (bool, error) {
	defer g.limitBodyTime(x)()
	if x.r.ContentLength == 0 {
		return false, nil
	}
	body := bufio.NewReader(x.r.Body)
	x.r.Body = rewoundBody{body, x.r.Body}
	for n := 1; ; n++ {
		b, err := body.Peek(n)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return false, rules.ProblemOfBody(x.w, err)
		case errors.Is(err, bufio.ErrBufferFull): // 4096 bytes of white space: the whole body will show it
			return true, nil
		case err != nil:
			return false, nil
		case strings.IndexByte("\xef\xbb\xbf \t\r\n", b[n-1]) < 0: // the bytes of a byte order mark, and white space
			return b[n-1] == '{', nil
		}
	}
}

// rewoundBody is a request body that was partly read. Its Reader starts from the beginning again.
type rewoundBody struct {
	io.Reader
	io.Closer
}
