package remote

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/onced/onced/internal/link"
)

// A healthy node gets its commands over a link: one connection that they all share (package link).
// After any fault the link is retired: it takes no new commands. These are then HTTP requests again,
// so a load balancer can choose another node. No command waits for a link to be opened.

const (
	// pingTimeout is how long a link may be silent after a ping. The node has just answered over HTTP,
	// so a silent link is dead, perhaps dropped by a firewall. It is closed, and its commands are
	// sent again.
	pingTimeout = time.Second
	// maxLinkPause is the longest pause between two tries to open a link. They are 1 s, 3 s, 7 s and
	// so on, until a link lasts.
	maxLinkPause = time.Minute
)

type nodeLink struct {
	*link.Client
	access   *access // its requests have these credentials
	openedAt time.Time
}

// keepLink pings the link each time that watch (node.go) finds the node ready. It opens a new one if
// there is none, if it is dead or too old, or if the credentials have changed.
func (n *node) keepLink(ctx context.Context) {
	defer n.retireLink()
	var pause time.Duration // between two tries to open a link; a link that works resets it
	var nextTryAt time.Time
	for failureLogged := false; ; { // one line in the log, until a link works again
		select {
		case <-n.foundReady:
		case <-ctx.Done():
			return
		}
		l := n.link.Load()
		works := l != nil && l.access == n.cluster.access.Load() && l.Check(ctx, pingTimeout) == nil
		if works {
			pause, failureLogged = 0, false
		}
		// A link is replaced at the same age as other connections, so certificates are checked again.
		keep := works && time.Since(l.openedAt) < n.pool.Lifetime
		if keep || time.Now().Before(nextTryAt) {
			continue
		}
		if err := n.replaceLink(ctx); err != nil && !works && !failureLogged && ctx.Err() == nil {
			failureLogged = true
			n.cluster.log.Info("commands cannot share a connection to a node, so each is an HTTP request, which is slower", "address", n.label, "err", explain(err))
		}
		pause = min(2*pause+time.Second, maxLinkPause)
		nextTryAt = time.Now().Add(pause)
	}
}

// replaceLink opens a link for later commands. If that fails, the one before stays.
func (n *node) replaceLink(ctx context.Context) error {
	l, err := n.openLink(ctx)
	if err != nil {
		return err
	}
	if old := n.link.Swap(l); old != nil {
		old.Retire()
	}
	return nil
}

// openLink opens a link and pings it, as a proxy may pass on the upgrade but not the frames.
func (n *node) openLink(ctx context.Context) (*nodeLink, error) {
	opening, cancel := context.WithTimeout(ctx, maxAnswerTime)
	defer cancel()
	a := n.cluster.access.Load()
	r, err := n.newRequest(opening, a, http.MethodGet, commandsPath, nil)
	if err != nil {
		return nil, err
	}
	r.Header = a.header.Clone()
	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", link.Protocol)
	res, err := n.pool.Send(r) // so pool.Cut also closes the link
	if err != nil {
		return nil, err
	}
	conn, upgraded := res.Body.(io.ReadWriteCloser)
	if !upgraded {
		res.Body.Close()
		return nil, fmt.Errorf("a proxy may not pass on upgrades: the response to Upgrade: %s is %s", link.Protocol, res.Status)
	}
	l := &nodeLink{link.NewClient(conn), a, time.Now()}
	if err := l.Check(ctx, pingTimeout); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// retireLink makes later commands HTTP requests, until the node is found ready again.
func (n *node) retireLink() {
	if l := n.link.Swap(nil); l != nil {
		l.Retire()
	}
}
