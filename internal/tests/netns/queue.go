//go:build linux

package netns

import (
	"container/heap"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Constants of the kernel's netlink interface for packets that wait for a verdict
// (linux/netfilter/nfnetlink_queue.h). Attributes are in network byte order, but the headers around
// them have the byte order of the machine.
const (
	queueSubsystem = 3 << 8 // NFNL_SUBSYS_QUEUE, in the upper byte of a type

	packetMessage  = queueSubsystem     // NFQNL_MSG_PACKET, which is 0
	verdictMessage = queueSubsystem | 1 // NFQNL_MSG_VERDICT
	configMessage  = queueSubsystem | 2 // NFQNL_MSG_CONFIG

	packetHeaderAttr = 1 // NFQA_PACKET_HDR: packet id, protocol, hook
	verdictAttr      = 2 // NFQA_VERDICT_HDR: verdict, packet id

	commandAttr = 1 // NFQA_CFG_CMD
	copyAttr    = 2 // NFQA_CFG_PARAMS
	lengthAttr  = 3 // NFQA_CFG_QUEUE_MAXLEN
	bindCommand = 1 // NFQNL_CFG_CMD_BIND
	copyNothing = 1 // NFQNL_COPY_META

	accept = 1 // NF_ACCEPT

	// Sizes of headers, in bytes. A message is a netlink header (size 4, type 2, flags 2, sequence 4, port 4),
	// a queue header (family 1, version 1, queue number 2), and attributes. An attribute is a header
	// (size 2, type 2) and a value. Messages and attributes are padded to a multiple of 4 bytes.
	netlinkHead, queueHead, attrHead = 16, 4, 4

	// queueLength is how many packets may wait for a host. More are dropped.
	queueLength = 16384
)

// lastNumber is the number of the newest queue. Each queue of this process has its own.
var lastNumber atomic.Uint32

// queue delays packets that arrive at a host. An iptables rule of Network.Delay sends them to the
// kernel's queue with this number, where they wait for a verdict of this process. receive learns
// their ids and notes when each is due. releaseDue then accepts them, one by one. The packets
// themselves stay in the kernel.
type queue struct {
	number     uint16
	fd         int // netlink socket
	delay      func() time.Duration
	goroutines sync.WaitGroup

	mu      sync.Mutex
	held    heldPackets
	arrived chan struct{} // capacity 1: receive wakes releaseDue after it has added packets
	closing chan struct{} // closed to end both goroutines
}

// openQueue makes a queue on h that delays each packet by what delay returns.
func (h *Host) openQueue(delay func() time.Duration) (q *queue, err error) {
	q = &queue{
		number: uint16(lastNumber.Add(1)), delay: delay,
		arrived: make(chan struct{}, 1), closing: make(chan struct{}),
	}
	err = h.space.do(func() error {
		q.fd, err = unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open packet queue on %s: %w", h.Name, err)
	}
	if err := q.configure(); err != nil {
		return nil, errors.Join(fmt.Errorf("open packet queue on %s: %w", h.Name, err), unix.Close(q.fd))
	}
	q.goroutines.Go(q.receive)
	q.goroutines.Go(q.releaseDue)
	return q, nil
}

// configure binds the socket to the kernel's queue with q.number, and sets that queue's length. It asks
// the kernel to report only the ids and other metadata of packets, without their contents.
func (q *queue) configure() error {
	wake := unix.NsecToTimeval((100 * time.Millisecond).Nanoseconds())
	err := errors.Join(
		unix.Bind(q.fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}),
		unix.SetsockoptInt(q.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 16<<20),
		unix.SetsockoptInt(q.fd, unix.SOL_NETLINK, unix.NETLINK_NO_ENOBUFS, 1),
		unix.SetsockoptTimeval(q.fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &wake), // so that receive can end
	)
	if err != nil {
		return err
	}
	for _, attr := range [][]byte{
		attribute(commandAttr, []byte{bindCommand, 0, 0, 0}),
		attribute(copyAttr, []byte{0, 0, 0, 0, copyNothing}),
		attribute(lengthAttr, binary.BigEndian.AppendUint32(nil, queueLength)),
	} {
		if err := q.send(configMessage, unix.NLM_F_REQUEST|unix.NLM_F_ACK, attr); err != nil {
			return err
		}
		if err := q.acknowledged(); err != nil {
			return err
		}
	}
	return nil
}

// attribute returns an attribute of a message, padded.
func attribute(kind uint16, value []byte) []byte {
	b := binary.NativeEndian.AppendUint16(nil, uint16(attrHead+len(value)))
	b = append(binary.NativeEndian.AppendUint16(b, kind), value...)
	return append(b, make([]byte, -len(b)&3)...) // up to a multiple of 4: 9 bytes get 3 more
}

// send sends the kernel a message about this queue, with one attribute.
func (q *queue) send(kind, flags uint16, attr []byte) error {
	b := binary.NativeEndian.AppendUint32(nil, uint32(netlinkHead+queueHead+len(attr)))
	b = binary.NativeEndian.AppendUint16(b, kind)
	b = binary.NativeEndian.AppendUint16(b, flags)
	b = append(b, make([]byte, 8)...) // sequence and port, not used
	b = append(b, unix.AF_UNSPEC, 0)  // family, version
	b = binary.BigEndian.AppendUint16(b, q.number)
	return unix.Sendto(q.fd, append(b, attr...), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
}

// acknowledged reads the kernel's response to a configuration. Netlink reports success as an error
// message with the code 0.
func (q *queue) acknowledged() error {
	b := make([]byte, 4096)
	n, _, err := unix.Recvfrom(q.fd, b, 0)
	switch {
	case err != nil:
		return err
	case n < netlinkHead+4 || binary.NativeEndian.Uint16(b[4:]) != unix.NLMSG_ERROR:
		return errors.New("the kernel sent something else than an acknowledgement")
	}
	if code := int32(binary.NativeEndian.Uint32(b[netlinkHead:])); code != 0 {
		return unix.Errno(-code)
	}
	return nil
}

// packetIDs returns the packet ids in what one read of the socket has returned.
func packetIDs(b []byte) (ids []uint32) {
	for len(b) >= netlinkHead+queueHead {
		size := int(binary.NativeEndian.Uint32(b))
		if size < netlinkHead+queueHead || size > len(b) {
			return ids
		}
		if binary.NativeEndian.Uint16(b[4:]) == packetMessage {
			if id, ok := packetID(b[netlinkHead+queueHead : size]); ok {
				ids = append(ids, id)
			}
		}
		b = b[min((size+3)&^3, len(b)):] // skip the message and its padding
	}
	return ids
}

// packetID returns the packet id in the attributes of a message.
func packetID(attrs []byte) (id uint32, ok bool) {
	for len(attrs) >= attrHead {
		size := int(binary.NativeEndian.Uint16(attrs))
		if size < attrHead || size > len(attrs) {
			return 0, false
		}
		if binary.NativeEndian.Uint16(attrs[2:]) == packetHeaderAttr && size >= attrHead+4 {
			return binary.BigEndian.Uint32(attrs[attrHead:]), true
		}
		attrs = attrs[min((size+3)&^3, len(attrs)):]
	}
	return 0, false
}

// receive puts new packets into held, until the queue closes.
func (q *queue) receive() {
	b := make([]byte, 64<<10)
	for {
		select {
		case <-q.closing:
			return
		default:
		}
		n, _, err := unix.Recvfrom(q.fd, b, 0)
		if err != nil {
			continue // the read times out regularly, so that the loop can end
		}
		now := time.Now()
		q.mu.Lock()
		for _, id := range packetIDs(b[:n]) {
			heap.Push(&q.held, heldPacket{id, now.Add(q.delay())})
		}
		q.mu.Unlock()
		select {
		case q.arrived <- struct{}{}:
		default:
		}
	}
}

// releaseDue releases each packet when it is due, until the queue closes.
func (q *queue) releaseDue() {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		timer.Reset(q.acceptDue())
		select {
		case <-timer.C:
		case <-q.arrived:
		case <-q.closing:
			return
		}
	}
}

// acceptDue releases the packets that are due. It returns how long the next one still has to wait.
func (q *queue) acceptDue() time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.held) > 0 {
		if wait := time.Until(q.held[0].until); wait > 0 {
			return wait
		}
		packet := heap.Pop(&q.held).(heldPacket)
		verdict := binary.BigEndian.AppendUint32(nil, accept)
		verdict = binary.BigEndian.AppendUint32(verdict, packet.id)
		// If this fails, the packet is lost, as in any network.
		_ = q.send(verdictMessage, unix.NLM_F_REQUEST, attribute(verdictAttr, verdict))
	}
	return time.Hour
}

// close releases all packets that still wait. The iptables rule must be deleted before, so that no
// more arrive.
func (q *queue) close() error {
	close(q.closing)
	q.goroutines.Wait()
	q.mu.Lock()
	for i := range q.held {
		q.held[i].until = time.Time{}
	}
	q.mu.Unlock()
	q.acceptDue()
	if err := unix.Close(q.fd); err != nil {
		return fmt.Errorf("close packet queue: %w", err)
	}
	return nil
}

// heldPackets is a heap. The first packet is the next one to release.
type heldPackets []heldPacket

type heldPacket struct {
	id    uint32
	until time.Time
}

func (h heldPackets) Len() int           { return len(h) }
func (h heldPackets) Less(i, j int) bool { return h[i].until.Before(h[j].until) }
func (h heldPackets) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }

// Push and Pop are only for package heap.
func (h *heldPackets) Push(x any) { *h = append(*h, x.(heldPacket)) }
func (h *heldPackets) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
