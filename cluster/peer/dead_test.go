package peer

import (
	"context"
	"net"
	"os"
	"syscall"
	"testing"
)

func TestANodeIsDeadOnlyIfAllItsAddressesRefuse(t *testing.T) {
	dialErrors := map[string]error{
		"refuses": syscall.ECONNREFUSED, "resets": syscall.ECONNRESET, "no route": syscall.EHOSTUNREACH, "silent": os.ErrDeadlineExceeded,
	}
	for name, c := range map[string]struct {
		addrs []string // of the node's name; nil if it is unknown
		dead  bool
	}{
		"both refuse":     {[]string{"refuses", "refuses"}, true},
		"one accepts":     {[]string{"refuses", "accepts"}, false},
		"one resets":      {[]string{"refuses", "resets"}, false},
		"one is silent":   {[]string{"silent", "refuses"}, false},
		"no route":        {[]string{"no route"}, false},
		"no address":      {[]string{}, false},
		"an unknown name": {nil, false},
	} {
		tr := &Transport{local: local{roster: roster{Nodes: []node{{ID: "n2", Addr: "n2.example:7001"}}}}}
		tr.cfg.resolve = func(context.Context, string) ([]string, error) {
			if c.addrs == nil {
				return nil, &net.DNSError{IsNotFound: true}
			}
			return c.addrs, nil
		}
		tr.cfg.Dial = func(_ context.Context, addr string) (net.Conn, error) {
			if err := dialErrors[addr]; err != nil {
				return nil, &net.OpError{Op: "dial", Err: err}
			}
			conn, _ := net.Pipe()
			return conn, nil
		}
		if dead := tr.Dead(t.Context(), "n2"); dead != c.dead {
			t.Errorf("%s: dead is %v", name, dead)
		}
	}
}
