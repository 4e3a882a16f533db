package process

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/loopback"
)

// Node is the process of a node, with its data directory and its two addresses.
type Node struct {
	Process
	ID, Dir, HTTP, Raft string
	Flags               []string // further flags of this node alone
}

// Serve starts the node. onced is the path of the program. The node needs no bootstrap, unless a flag says so.
func (n *Node) Serve(onced string, flags ...string) error {
	args := append([]string{"serve", "--node-id", n.ID, "--data-dir", n.Dir, "--http-addr", n.HTTP, "--raft-addr", n.Raft}, flags...)
	cmd := exec.Command(onced, append(args, n.Flags...)...)
	cmd.Env = append(cmd.Environ(), "ONCED_AWAIT_BOOTSTRAP=false") // early releases would refuse the flag
	return n.Start(cmd)
}

// AwaitReady waits until a node without TLS says that it is ready.
func (n *Node) AwaitReady() error {
	return eventually.NoError(func() error {
		res, err := http.Get("http://" + n.HTTP + "/readyz")
		if err != nil {
			return err
		}
		defer res.Body.Close()
		if res.StatusCode != http.StatusOK {
			return fmt.Errorf("%s is not ready: %s", n.ID, res.Status)
		}
		return nil
	})
}

// Cluster is the nodes n1, n2 and so on.
type Cluster []*Node

// layOut returns nodes that keep their data below dir. Each takes two of the addresses.
func layOut(dir string, addrs []string) (c Cluster) {
	for i := range len(addrs) / 2 {
		id := fmt.Sprint("n", i+1)
		c = append(c, &Node{ID: id, Dir: filepath.Join(dir, id), HTTP: addrs[2*i], Raft: addrs[2*i+1]})
	}
	return c
}

// NewCluster prepares n nodes on loopback that end with the test, and starts none.
func NewCluster(t testing.TB, n int) Cluster {
	t.Helper()
	c := layOut(t.TempDir(), loopback.FreeFor(t, 2*n))
	for _, node := range c {
		node.EndWith(t, node.ID)
	}
	return c
}

// StartCluster is NewCluster, but it returns when all nodes are ready.
func StartCluster(t testing.TB, n int, flags ...string) Cluster {
	t.Helper()
	c := NewCluster(t, n)
	if err := c.start(flags...); err != nil {
		t.Fatal(err)
	}
	return c
}

// StartShared starts a cluster of one node that belongs to no test. The caller kills it, also after
// an error.
func StartShared(dir string) (Cluster, error) {
	addrs, err := loopback.Free(2)
	if err != nil {
		return nil, err
	}
	c := layOut(dir, addrs)
	return c, c.start()
}

func (c Cluster) start(flags ...string) error {
	onced, err := Onced()
	for _, n := range c {
		if err == nil {
			err = n.Serve(onced, append([]string{"--peers", c.Peers()}, flags...)...)
		}
	}
	for _, n := range c {
		if err == nil {
			err = n.AwaitReady()
		}
	}
	return err
}

// Peers returns the value of --peers.
func (c Cluster) Peers() string {
	var list []string
	for _, n := range c {
		list = append(list, n.ID+"="+n.Raft)
	}
	return strings.Join(list, ",")
}

// URLs returns the URLs of the nodes' API, without TLS.
func (c Cluster) URLs() (urls []string) {
	for _, n := range c {
		urls = append(urls, "http://"+n.HTTP)
	}
	return urls
}
