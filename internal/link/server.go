package link

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
)

// Server is an HTTP server whose connections can become links, each for many commands at once (link.go).
// net/http does not track hijacked connections, so Server has its own Shutdown and Close to end the links.
type Server struct {
	*http.Server

	stopping, closed context.Context // Shutdown cancels the first, and Close the second
	stop, close      context.CancelFunc
	links            sync.WaitGroup
}

type serverKey struct{}

// NewServer wraps s. It sets s.BaseContext, so that Accept finds the Server in the context of a request.
func NewServer(s *http.Server) *Server {
	server := &Server{Server: s}
	server.stopping, server.stop = context.WithCancel(context.Background())
	server.closed, server.close = context.WithCancel(context.Background())
	s.BaseContext = func(net.Listener) context.Context {
		return context.WithValue(context.Background(), serverKey{}, server)
	}
	return server
}

// Asked reports whether r asks for a link. A proxy that does not support upgrades may pass on Upgrade,
// but not Connection.
func Asked(r *http.Request) bool {
	return r.Method == http.MethodGet && r.ProtoAtLeast(1, 1) && r.Header.Get("Upgrade") == Protocol && strings.EqualFold(r.Header.Get("Connection"), "Upgrade")
}

// Accept turns the connection of r into a link, if r asks for that and came to a Server. It reports
// whether it has taken the connection. If not, serve r as usual. Authenticate r first. Responses carry
// only the named headers and Retry-After, whose values must fit into 255 bytes together.
func Accept(w http.ResponseWriter, r *http.Request, headers ...string) bool {
	s, _ := r.Context().Value(serverKey{}).(*Server)
	if s == nil || !Asked(r) || s.stopping.Err() != nil {
		return false
	}
	s.links.Add(1) // before Hijack: until then http.Server.Shutdown waits, so Shutdown cannot miss the link
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		s.links.Done()
		return false
	}
	template := r.Clone(context.Background()) // each command on the link is handled as a copy of this request
	template.Method, template.Proto = http.MethodPost, Protocol
	template.Header.Del("Upgrade")
	template.Header.Del("Connection")
	go func() {
		defer s.links.Done()
		conn := timedConn{conn}
		// The error can be ignored: if this write fails, so does the first read in serve.
		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "+Protocol+"\r\n\r\n")
		s.serve(conn, buffered, template, headers)
	}()
	return true
}

// Shutdown is that of http.Server. It also asks gateways to send no more commands over their links,
// and waits until those in flight have their responses.
func (s *Server) Shutdown(ctx context.Context) error {
	s.stop()
	if err := s.Server.Shutdown(ctx); err != nil {
		return err
	}
	ended := make(chan struct{})
	go func() {
		s.links.Wait()
		close(ended)
	}()
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Close is that of http.Server. It also closes all links, which cancels their requests.
func (s *Server) Close() error {
	s.close()
	return s.Server.Close()
}
