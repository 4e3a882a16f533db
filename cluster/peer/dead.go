package peer

import (
	"context"
	"errors"
	"syscall"
)

// Dead reports whether a node's process has ended. That is certain only if each of its
// addresses refuses connections: then the host is up, and nothing listens there.
//
// Everything else proves nothing. A timeout or "no route to host" may be the network's fault. An
// unknown name may be one that has just been deleted, or a name server that does not respond. A
// connection that is reset may come from a process that is just ending.
func (t *Transport) Dead(ctx context.Context, id string) bool {
	peer, ok := t.localState().roster.node(id)
	if !ok {
		return false
	}
	places := []string{peer.Addr}
	if listed := t.listedElsewhere(forCommands, peer); listed != "" { // its address in --peers: it may have moved there
		places = append(places, listed)
	}
	for _, place := range places {
		addrs, err := t.cfg.resolve(ctx, place)
		if err != nil || len(addrs) == 0 {
			return false
		}
		for _, addr := range addrs {
			c, err := t.cfg.Dial(ctx, addr)
			if err == nil {
				_ = c.Close()
			}
			if !errors.Is(err, syscall.ECONNREFUSED) {
				return false
			}
		}
	}
	return true
}
