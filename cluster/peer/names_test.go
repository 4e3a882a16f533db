package peer

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
)

func TestAPeerIsReachedAndFoundDeadWhileNoNameServerResponds(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	n2 := node{ID: "n2", Addr: net.JoinHostPort("n2.example", port)}
	var asked atomic.Int64
	tr := &Transport{local: local{roster: roster{Nodes: []node{n2}}}}
	tr.ctx, tr.cancel = context.WithCancel(t.Context())
	tr.cfg = Config{Peers: tr.local.roster.list(), lookup: func(context.Context, string) ([]string, error) {
		if asked.Add(1) > 1 {
			<-t.Context().Done()
			return nil, t.Context().Err()
		}
		tr.cancel() // one round of refreshNames is enough
		return []string{"127.0.0.1"}, nil
	}}.withDefaults()
	tr.refreshNames()
	if _, err := tr.cfg.resolve(t.Context(), n2.Addr); err != nil { // that look-up has ended
		t.Fatal(err)
	}
	c, err := tr.connect(t.Context(), n2.Addr)
	if err != nil {
		t.Fatal(err)
	}
	_ = c.Close()
	_ = l.Close()
	if !tr.Dead(t.Context(), "n2") {
		t.Error("nothing listens at its address, and it does not count as dead")
	}
}
