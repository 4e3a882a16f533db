package peer

import (
	"context"
	"errors"
	"log/slog"
	"net"

	"github.com/onced/onced/internal/cert"
)

// If a node has certificates, its connections with peers use TLS. All nodes of a cluster have the same
// cluster file, with the certificate authorities. A node's own certificate proves its id.

// connect makes a connection to addr, over TLS if the node has certificates.
func (t *Transport) connect(ctx context.Context, addr string) (net.Conn, error) {
	if t.cfg.Certificates == nil {
		return t.cfg.Dial(ctx, addr)
	}
	c, err := t.cfg.Certificates.DialPeer(ctx, func(ctx context.Context) (net.Conn, error) { return t.cfg.Dial(ctx, addr) })
	if err != nil {
		return nil, t.noteOtherFile(err)
	}
	return c, nil
}

// handshake begins TLS on a connection that a peer has made. A peer without TLS gets a refusal in
// plain text, so that it can log the reason.
func (t *Transport) handshake(c *conn) error {
	secure, ok := c.Conn.(*cert.Conn)
	if !ok {
		return nil
	}
	err := secure.Handshake()
	if errors.Is(err, cert.ErrPlain) {
		if p, readErr := readPreface(c); readErr == nil {
			_ = t.reply(c, refuse(CodeUnproven, "%s speaks TLS: start %s with --tls and the same cluster file, or %[1]s with --tls-migration as long as others have none", t.localState().id, p.ID))
		}
	}
	return t.noteOtherFile(err)
}

// checkCertificate returns an error if the certificate at the other end of c is not that of the
// node id. Without TLS there is nothing to check.
func (t *Transport) checkCertificate(c net.Conn, id string) error {
	secure, ok := c.(*cert.Conn)
	if !ok {
		return nil
	}
	err := t.cfg.Certificates.CheckPeer(secure, id)
	if err == nil {
		t.otherFile.Store(nil) // this peer has the same cluster file
	}
	return err
}

// noteOtherFile returns err unchanged, unless it says that the peer has another cluster file. Then an
// operator must act. So it logs the error, keeps it for OtherClusterFile, and returns it as a Refusal.
func (t *Transport) noteOtherFile(err error) error {
	other, ok := errors.AsType[*cert.OtherFileError](err)
	if !ok {
		return err
	}
	t.logLimited(slog.LevelError, "file "+other.There, "a peer has another cluster file", "peer", other.There, "reason", other.Error())
	refusal := &Refusal{Code: CodeUnproven, Reason: other.Error(), By: t.localState().id}
	t.otherFile.Store(refusal)
	return refusal
}

// OtherClusterFile returns an error if the last connection with a peer failed because that peer
// has another cluster file. Otherwise it returns nil.
func (t *Transport) OtherClusterFile() error {
	if r := t.otherFile.Load(); r != nil {
		return errors.New(r.Reason)
	}
	return nil
}
