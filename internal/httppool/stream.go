package httppool

import (
	"errors"
	"io"
	"net/http"
	"sync/atomic"
)

// Resendable returns a request like r, whose streamed body can be sent again as long as none of it was read.
// The caller closes the body.
func Resendable(r *http.Request) *http.Request {
	if r.Body == nil || r.GetBody != nil {
		return r
	}
	body := &watchedBody{Reader: r.Body}
	r = r.WithContext(r.Context())
	r.Body, r.GetBody = io.NopCloser(body), func() (io.ReadCloser, error) {
		if body.touched.Load() {
			return nil, errors.New("some of the body has been read")
		}
		return io.NopCloser(body), nil
	}
	return r
}

type watchedBody struct {
	io.Reader
	touched atomic.Bool
}

func (b *watchedBody) Read(p []byte) (int, error) {
	b.touched.Store(true)
	return b.Reader.Read(p)
}

// AcceptCutOff makes a body that ends with its connection return io.EOF instead of ErrCutOff, as browsers do.
func AcceptCutOff(res *http.Response) {
	if res.ContentLength < 0 && len(res.TransferEncoding) == 0 {
		res.Body = lenientBody{res.Body}
	}
}

type lenientBody struct{ io.ReadCloser }

func (b lenientBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if errors.Is(err, ErrCutOff) {
		err = io.EOF
	}
	return n, err
}
