package fault

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"regexp"
	"sync"
	"sync/atomic"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/onced/onced/internal/tests/netns"
)

// nameServer is a DNS server for the hosts of a cluster, such as h1.onced.test. Faults make it lose
// responses. Each host is a network namespace.
//
// Programs send their queries to the addresses in /etc/resolv.conf, which no host can reach: it has
// no route out of the cluster's network. So each host gets these addresses on its own loopback
// device, and this server listens there.
type nameServer struct {
	addrs   map[string]netip.Addr // by name, with a final dot
	conns   []*net.UDPConn
	serving sync.WaitGroup

	losePercent atomic.Int64
	lost        atomic.Int64 // how many responses the current fault has lost
}

func nameOf(h *netns.Host) string { return h.Name + ".onced.test" }

var nameServerLine = regexp.MustCompile(`(?m)^nameserver\s+(\d+\.\d+\.\d+\.\d+)`)

// startNameServer serves the names of hosts on each of them.
func startNameServer(ctx context.Context, hosts []*netns.Host) (*nameServer, error) {
	conf, _ := os.ReadFile("/etc/resolv.conf") // without it, resolvers ask 127.0.0.1
	resolvers := map[netip.Addr]bool{netip.AddrFrom4([4]byte{127, 0, 0, 1}): true}
	for _, line := range nameServerLine.FindAllSubmatch(conf, -1) {
		if addr, err := netip.ParseAddr(string(line[1])); err == nil {
			resolvers[addr] = true
		}
	}
	s := &nameServer{addrs: map[string]netip.Addr{}}
	for _, h := range hosts {
		addr := netip.MustParseAddr(h.IP)
		if resolvers[addr] {
			return nil, fmt.Errorf("/etc/resolv.conf names %s, which a host of the cluster has too: use --loopback", addr)
		}
		s.addrs[nameOf(h)+"."] = addr
	}
	for _, h := range hosts {
		for addr := range resolvers {
			conn, err := h.ListenUDP(ctx, netip.AddrPortFrom(addr, 53))
			if err != nil {
				return nil, errors.Join(fmt.Errorf("start name server: %w", err), s.close())
			}
			s.conns = append(s.conns, conn)
			s.serving.Go(func() { s.serve(conn) })
		}
	}
	return s, nil
}

func (s *nameServer) serve(conn *net.UDPConn) {
	for buf := make([]byte, 1500); ; {
		n, from, err := conn.ReadFromUDP(buf)
		if err != nil {
			return // it was closed
		}
		if rand.Int64N(100) < s.losePercent.Load() {
			s.lost.Add(1)
		} else if respond, err := s.respond(buf[:n]); err == nil {
			_, _ = conn.WriteToUDP(respond, from) // the resolver asks again
		}
	}
}

func (s *nameServer) respond(query []byte) ([]byte, error) {
	var msg dnsmessage.Message
	if err := msg.Unpack(query); err != nil || len(msg.Questions) != 1 {
		return nil, errors.New("malformed query")
	}
	msg.Response, msg.Authoritative, msg.RecursionAvailable, msg.Additionals = true, true, true, nil
	question := msg.Questions[0]
	switch addr, known := s.addrs[question.Name.String()]; {
	case !known:
		msg.RCode = dnsmessage.RCodeNameError
	case question.Type == dnsmessage.TypeA:
		msg.Answers = []dnsmessage.Resource{{Header: dnsmessage.ResourceHeader{Name: question.Name, Class: question.Class}, Body: &dnsmessage.AResource{A: addr.As4()}}}
	}
	return msg.Pack()
}

func (s *nameServer) close() error {
	var errs []error
	for _, conn := range s.conns {
		errs = append(errs, conn.Close())
	}
	s.serving.Wait()
	return errors.Join(errs...)
}

// loseResponses makes the name server lose percent of its responses, until the fault ends.
func (f *injection) loseResponses(percent int64) {
	f.names.lost.Store(0)
	f.names.losePercent.Store(percent)
	f.onHeal(func(context.Context) error {
		f.names.losePercent.Store(0)
		f.addEvidence("%d responses of the name server were lost", f.names.lost.Load())
		return nil
	})
}
