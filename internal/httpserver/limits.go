// This file limits what clients can take: how many requests at once, and how much time.

package httpserver

import (
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/yield"
)

// Limiter limits how many requests are in flight at once: Most in all, and MostEach for each K,
// such as a namespace, so that one of them cannot crowd out the others. 0 is no limit.
type Limiter[K comparable] struct {
	Most, MostEach int

	mu   sync.Mutex
	all  int
	each map[K]int
}

// Take counts a request for k until done is called. At a limit, it returns protocol.CallerOverloaded.
func (l *Limiter[K]) Take(k K) (done func(), err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.Most > 0 && l.all >= l.Most || l.MostEach > 0 && l.each[k] >= l.MostEach {
		return nil, protocol.CallerOverloaded
	}
	if l.each == nil {
		l.each = map[K]int{}
	}
	l.all++
	l.each[k]++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.all--
		if l.each[k]--; l.each[k] == 0 {
			delete(l.each, k)
		}
	}, nil
}

// InFlight returns how many requests are in flight, for all K together. Only tests call it.
func (l *Limiter[K]) InFlight() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.all
}

const (
	// IdleTimeout and WriteTimeout limit the connections of clients.
	IdleTimeout, WriteTimeout = protocol.IdleTimeout, protocol.WriteTimeout
	// Piece is how much of a response is written at once.
	Piece = 32 << 10
)

// BoundWrite makes writes to w fail once timeout has passed. It does nothing if w has no deadlines,
// and fails if the client has disconnected.
func BoundWrite(w http.ResponseWriter, timeout time.Duration) error {
	if err := http.NewResponseController(w).SetWriteDeadline(time.Now().Add(timeout)); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return fmt.Errorf("bound the time to write: %w", err)
	}
	return nil
}

// WritePieces writes b in pieces. The client has timeout for each. An empty b is written too, as
// that sends the header.
func WritePieces(w http.ResponseWriter, b []byte, timeout time.Duration) (n int, err error) {
	yield.After(len(b)) // for the work of making b: a page of a list is decompressed and encoded in one go
	for first := true; first || len(b) > 0; first = false {
		if err := BoundWrite(w, timeout); err != nil {
			return n, err
		}
		some, err := w.Write(b[:min(Piece, len(b))])
		n, b = n+some, b[some:]
		if err != nil {
			return n, err
		}
	}
	return n, nil
}
