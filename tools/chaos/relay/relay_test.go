package relay

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
)

// end is one end of a connection, with all that it has received. A full stop is the end of the stream.
type end struct {
	net.Conn
	mu  sync.Mutex
	got string
}

func newEnd() (e *end, other net.Conn) {
	e = new(end)
	e.Conn, other = net.Pipe()
	go func() {
		for b, err := make([]byte, 1), error(nil); err == nil; {
			b[0] = '.'
			_, err = e.Read(b)
			e.mu.Lock()
			e.got += string(b)
			e.mu.Unlock()
		}
	}()
	return e, other
}

func (e *end) send(text string) { _, _ = io.WriteString(e, text) } // expect shows a failure

// expect checks what has arrived since its last call.
func (e *end) expect(t *testing.T, want string) {
	t.Helper()
	synctest.Wait()
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.got != want {
		t.Errorf("got %q, want %q", e.got, want)
	}
	e.got = ""
}

const prefaceOfN1 = "onced\x01\x00\x04\x02\x02n1"

// connect makes n1 dial n2.
func connect(t *testing.T, network *Network) (n1, n2 *end) {
	n1, accepted := newEnd()
	n2, dialed := newEnd()
	go Relay{network, "n2", func(context.Context) (net.Conn, error) { return dialed, nil }}.relay(t.Context(), accepted)
	n1.send(prefaceOfN1)
	return n1, n2
}

func TestAPartitionOfEitherEndHoldsEverythingAndLosesNothing(t *testing.T) {
	for _, id := range []string{"n1", "n2"} {
		synctest.Test(t, func(t *testing.T) {
			var network Network
			heal := network.Partition(id)
			n1, n2 := connect(t, &network)
			n2.expect(t, "")
			heal()
			n2.expect(t, prefaceOfN1)

			heal = network.Partition(id)
			n1.send("there")
			n2.send("back")
			n1.expect(t, "")
			n2.expect(t, "")
			if held := heal(); held != 9 {
				t.Errorf("%d bytes were held, want 9", held)
			}
			n1.expect(t, "back")
			n2.expect(t, "there")

			heal = network.Partition(id)
			_ = n1.Close()
			n2.expect(t, "")
			heal()
			n2.expect(t, ".")
		})
	}
}

func TestAPartitionOfAThirdNodeHoldsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network Network
		defer network.Partition("n3")()
		n1, n2 := connect(t, &network)
		n2.send("back")
		n2.expect(t, prefaceOfN1)
		n1.expect(t, "back")
	})
}
