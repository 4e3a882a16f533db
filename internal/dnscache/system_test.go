package dnscache

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// respondOnce is a name server for one question over a stream.
func respondOnce(conn net.Conn, code func(dnsmessage.Type) dnsmessage.RCode) {
	defer conn.Close()
	var size uint16
	_ = binary.Read(conn, binary.BigEndian, &size)
	question, _ := io.ReadAll(io.LimitReader(conn, int64(size)))
	var m dnsmessage.Message
	if m.Unpack(question) != nil {
		return
	}
	m.Response, m.RecursionAvailable, m.RCode = true, true, code(m.Questions[0].Type)
	response, _ := m.Pack()
	_, _ = conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
}

// A test cannot set search domains. But Go also reports only one error of its questions for IPv4 and
// IPv6, so here one gets "no such host", and the other a slower SERVFAIL.
func TestAFailedNameServerIsNotTakenForAMissingName(t *testing.T) {
	defer func(system *net.Resolver) { net.DefaultResolver = system }(net.DefaultResolver)
	for second, missing := range map[dnsmessage.RCode]bool{dnsmessage.RCodeServerFailure: false, dnsmessage.RCodeNameError: true} {
		net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
			near, far := net.Pipe()
			go respondOnce(far, func(asked dnsmessage.Type) dnsmessage.RCode {
				if asked == dnsmessage.TypeA {
					return dnsmessage.RCodeNameError
				}
				time.Sleep(50 * time.Millisecond)
				return second
			})
			return near, nil
		}}
		_, err := new(Cache).LookupHost(t.Context(), "db.example.")
		if dns, ok := errors.AsType[*net.DNSError](err); !ok || dns.IsNotFound != missing {
			t.Errorf("after %v: %v", second, err)
		}
	}
}
