// Package netns makes a network of hosts on one machine. Each host is a network namespace, and a
// switch connects all of them. Clients run in the namespace of the switch. Links between hosts can
// be cut, lose packets or be slow:
//
//	n, err := netns.New(ctx, 3)                                   // 10.0.0.1 to 10.0.0.3
//	cut, err := n.Cut(ctx, netns.Both(n.Hosts[0], n.Hosts[1])...) // the first two lose each other
//	err = cut.Heal(ctx)
//
// It needs Linux, root, and the programs ip and iptables. Nothing changes in the namespace that the
// program itself runs in. The namespaces have no names, and only descriptors of this process keep
// them. So the kernel removes everything when the process and its children have ended.
package netns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
)

// Network is a number of hosts that are connected by a switch.
type Network struct {
	// Hosts are the machines. Clients is the switch, where clients run that are on no host.
	Hosts   []*Host
	Clients *Host
}

// Host is one machine of a Network.
type Host struct {
	Name  string
	IP    string // in 10.0.0.0/24
	space *space
}

const (
	maxHosts   = 200
	clientsIP  = "10.0.0.254"
	switchName = "br0"
)

// New makes a network of n hosts.
func New(ctx context.Context, n int) (_ *Network, err error) {
	if n < 1 || n > maxHosts {
		return nil, fmt.Errorf("make network of %d hosts: use 1 to %d", n, maxHosts)
	}
	if os.Geteuid() != 0 {
		return nil, errors.New("make network: only root may make network namespaces")
	}
	net := &Network{}
	defer func() {
		if err != nil {
			err = errors.Join(err, net.Close())
		}
	}()
	if net.Clients, err = newHost(ctx, "clients", clientsIP); err != nil {
		return nil, err
	}
	err = net.Clients.ip(ctx,
		"link add "+switchName+" type bridge", "link set "+switchName+" up", "addr add "+clientsIP+"/24 dev "+switchName)
	if err != nil {
		return nil, err
	}
	for i := range n {
		h, err := newHost(ctx, fmt.Sprintf("h%d", i+1), fmt.Sprintf("10.0.0.%d", i+1))
		if err != nil {
			return nil, err
		}
		net.Hosts = append(net.Hosts, h)
		if err := net.plugIn(ctx, h); err != nil {
			return nil, err
		}
	}
	return net, nil
}

func newHost(ctx context.Context, name, ip string) (*Host, error) {
	s, err := newSpace()
	if err != nil {
		return nil, fmt.Errorf("make host %s: %w", name, err)
	}
	h := &Host{Name: name, IP: ip, space: s}
	if err := h.ip(ctx, "link set lo up"); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return h, nil
}

// plugIn connects h to the switch.
func (n *Network) plugIn(ctx context.Context, h *Host) error {
	err := n.Clients.ip(ctx,
		fmt.Sprintf("link add %s type veth peer name e0 netns %s", h.Name, h.space.path()),
		fmt.Sprintf("link set %s master %s up", h.Name, switchName))
	if err != nil {
		return err
	}
	return h.ip(ctx, "addr add "+h.IP+"/24 dev e0", "link set e0 up")
}

// Close releases the namespaces. The kernel removes each once no process and no socket is in it.
func (n *Network) Close() error {
	var errs []error
	for _, h := range append([]*Host{n.Clients}, n.Hosts...) {
		if h != nil {
			errs = append(errs, h.space.close())
		}
	}
	return errors.Join(errs...)
}

// Others returns all hosts except h.
func (n *Network) Others(h *Host) (others []*Host) {
	for _, o := range n.Hosts {
		if o != h {
			others = append(others, o)
		}
	}
	return others
}

// DialContext connects from the switch, like a client. The address must be an IP and a port, as
// there are no names in that namespace.
func (n *Network) DialContext(ctx context.Context, network, addr string) (conn net.Conn, err error) {
	return n.Clients.DialContext(ctx, network, addr)
}

// DialContext connects from this host.
func (h *Host) DialContext(ctx context.Context, network, addr string) (conn net.Conn, err error) {
	err = h.space.do(func() error {
		conn, err = (&net.Dialer{}).DialContext(ctx, network, addr)
		return err
	})
	return conn, err
}

// Listen listens on a port of this host. Port 0 means any free port.
func (h *Host) Listen(ctx context.Context, port int) (l net.Listener, err error) {
	err = h.space.do(func() error {
		l, err = (&net.ListenConfig{}).Listen(ctx, "tcp", h.At(port))
		return err
	})
	return l, err
}

// At returns the address of a port on this host.
func (h *Host) At(port int) string { return fmt.Sprintf("%s:%d", h.IP, port) }

// Start starts cmd on this host. cmd.Process is the program itself, as there is no wrapper such as
// "ip netns exec".
func (h *Host) Start(cmd *exec.Cmd) error { return h.space.do(cmd.Start) }

// ip runs the program ip on this host, once for each line.
func (h *Host) ip(ctx context.Context, lines ...string) error {
	for _, line := range lines {
		if _, err := h.run(ctx, "", "ip", strings.Fields(line)...); err != nil {
			return err
		}
	}
	return nil
}

// run runs a program on this host and returns what it prints.
func (h *Host) run(ctx context.Context, input, program string, args ...string) (string, error) {
	var out strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &out, &out
	err := h.Start(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		return "", fmt.Errorf("%s %s on %s: %w: %s", program, strings.Join(args, " "), h.Name, err, strings.TrimSpace(out.String()))
	}
	return out.String(), nil
}

// space is a network namespace, held open by a descriptor.
type space struct{ inside *os.File }

const threadSpace = "/proc/thread-self/ns/net"

// outside is the namespace of this process. It is opened before any thread enters another one:
// /proc/self shows the namespace of the first thread, which may be in another one later.
var outside = sync.OnceValues(func() (*os.File, error) { return os.Open("/proc/self/ns/net") })

func newSpace() (*space, error) {
	s := &space{}
	err := thread(func() (err error) {
		if err := unshare(); err != nil {
			return fmt.Errorf("make namespace: %w", err)
		}
		s.inside, err = os.Open(threadSpace)
		return err
	})
	if err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// path returns a path by which other programs find the namespace, as long as s is open.
func (s *space) path() string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), s.inside.Fd()) }

// do calls f on a thread in the namespace. Sockets that f opens, and processes that it starts, stay
// there.
func (s *space) do(f func() error) error {
	return thread(func() error {
		if err := enter(s.inside); err != nil {
			return fmt.Errorf("enter namespace: %w", err)
		}
		return f()
	})
}

// thread calls f on a new goroutine with a thread of its own. f may take the thread to another
// namespace. If the thread cannot be brought back, the goroutine ends without unlocking it, so the
// runtime ends the thread.
func thread(f func() error) error {
	home, err := outside()
	if err != nil {
		return fmt.Errorf("open own namespace: %w", err)
	}
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		err := f()
		if back := enter(home); back != nil {
			done <- errors.Join(err, fmt.Errorf("leave namespace: %w", back))
			return
		}
		runtime.UnlockOSThread()
		done <- err
	}()
	return <-done
}

func (s *space) close() error {
	if s.inside == nil {
		return nil
	}
	return s.inside.Close()
}
