package netns

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// Link is the direction from one host to another.
type Link struct{ From, To *Host }

// Both returns the links between a and each of others, in both directions.
func Both(a *Host, others ...*Host) []Link {
	return append(Into(a, others...), OutOf(a, others...)...)
}

// Into returns the links from each of others to a.
func Into(a *Host, others ...*Host) (links []Link) {
	for _, b := range others {
		links = append(links, Link{From: b, To: a})
	}
	return links
}

// OutOf returns the links from a to each of others.
func OutOf(a *Host, others ...*Host) (links []Link) {
	for _, b := range others {
		links = append(links, Link{From: a, To: b})
	}
	return links
}

// Everyone returns everything that h has links to: the other hosts, and the clients.
func (n *Network) Everyone(h *Host) []*Host { return append(n.Others(h), n.Clients) }

// Trouble is a fault of some links. There may be several at once, even on the same links, and each
// is healed by itself.
type Trouble struct {
	name  string           // the comment that marks its rules
	rules map[*Host]string // the input of iptables-restore, by receiving host
	queue []*queue         // one for each receiving host, for Delay
}

// troubleCount counts the troubles of this process, to give each a unique name.
var troubleCount atomic.Uint64

// Cut drops all packets on links, as if a cable were pulled: connections stay open, but are silent.
func (n *Network) Cut(ctx context.Context, links ...Link) (*Trouble, error) {
	return apply(ctx, links, "-j DROP")
}

// Lose drops packets on links at random. share is between 0 and 1.
func (n *Network) Lose(ctx context.Context, share float64, links ...Link) (*Trouble, error) {
	if share <= 0 || share > 1 {
		return nil, fmt.Errorf("lose %v of the packets: use more than 0, at most 1", share)
	}
	target := fmt.Sprintf("-m statistic --mode random --probability %.6f -j DROP", share)
	return apply(ctx, links, target)
}

// Reset responds to every TCP packet on links with a reset.
func (n *Network) Reset(ctx context.Context, links ...Link) (*Trouble, error) {
	return apply(ctx, links, "-p tcp -j REJECT --reject-with tcp-reset")
}

// Delay delays each packet on links by what delay returns for it. If the times differ, packets
// overtake one another. One goroutine for each receiving host calls delay. The packets wait in this
// process, so the kernel needs no netem.
func (n *Network) Delay(ctx context.Context, delay func() time.Duration, links ...Link) (*Trouble, error) {
	t := &Trouble{}
	queues := map[*Host]*queue{}
	for _, l := range links {
		if queues[l.To] != nil {
			continue
		}
		q, err := l.To.openQueue(delay)
		if err != nil {
			return nil, errors.Join(err, t.release())
		}
		queues[l.To] = q
		t.queue = append(t.queue, q)
	}
	// These rules must be the last ones, because no later rule sees a packet that comes out of a
	// queue.
	err := t.add(ctx, "-A", links, func(to *Host) string {
		return fmt.Sprintf("-j NFQUEUE --queue-num %d --queue-bypass", queues[to].number)
	})
	if err != nil {
		return nil, errors.Join(err, t.release())
	}
	return t, nil
}

// apply gives the packets on links to an iptables target, such as DROP, before any Delay.
func apply(ctx context.Context, links []Link, target string) (*Trouble, error) {
	t := &Trouble{}
	if err := t.add(ctx, "-I", links, func(*Host) string { return target }); err != nil {
		return nil, err
	}
	return t, nil
}

// add adds a rule for each link at the receiving host, before the existing rules (-I) or after them
// (-A). All rules of a host take effect at the same moment.
func (t *Trouble) add(ctx context.Context, where string, links []Link, target func(to *Host) string) error {
	t.name = fmt.Sprintf("trouble-%d", troubleCount.Add(1))
	t.rules = map[*Host]string{}
	for _, l := range links {
		t.rules[l.To] += fmt.Sprintf(" INPUT -s %s/32 -m comment --comment %s %s\n", l.From.IP, t.name, target(l.To))
	}
	for h := range t.rules {
		if err := t.change(ctx, h, where); err != nil {
			return errors.Join(err, t.Heal(context.WithoutCancel(ctx)))
		}
	}
	return nil
}

// change adds (-I, -A) or deletes (-D) the rules of a host.
func (t *Trouble) change(ctx context.Context, h *Host, how string) error {
	lines := strings.Split(strings.TrimSuffix(t.rules[h], "\n"), "\n")
	input := "*filter\n" + how + strings.Join(lines, "\n"+how) + "\nCOMMIT\n"
	_, err := h.run(ctx, input, "iptables-restore", "--noflush")
	return err
}

// Packets returns how many packets the rules have matched so far.
func (t *Trouble) Packets(ctx context.Context) (total uint64, err error) {
	for h := range t.rules {
		out, err := h.run(ctx, "", "iptables-save", "-c", "-t", "filter")
		if err != nil {
			return 0, err
		}
		for line := range strings.Lines(out) {
			total += packetsOf(line, t.name)
		}
	}
	return total, nil
}

// packetsOf returns the count in a line of iptables-save, "[packets:bytes] -A …". It is 0 if the
// line is not a rule with this comment.
func packetsOf(line, comment string) uint64 {
	head, rule, _ := strings.Cut(line, " ")
	if !strings.Contains(rule, "--comment "+comment+" ") {
		return 0
	}
	count, _, _ := strings.Cut(strings.TrimPrefix(head, "["), ":")
	n, err := strconv.ParseUint(count, 10, 64)
	if err != nil {
		return 0
	}
	return n
}

// Heal ends the trouble. Delayed packets arrive at once. A second call does nothing.
func (t *Trouble) Heal(ctx context.Context) error {
	var errs []error
	for h := range t.rules {
		// This fails on a host that did not get its rules yet.
		if err := t.change(ctx, h, "-D"); err != nil {
			errs = append(errs, err)
			continue
		}
		delete(t.rules, h)
	}
	return errors.Join(append(errs, t.release())...)
}

// release closes the queues, and their packets arrive at once.
func (t *Trouble) release() error {
	var errs []error
	for _, q := range t.queue {
		errs = append(errs, q.close())
	}
	t.queue = nil
	return errors.Join(errs...)
}
