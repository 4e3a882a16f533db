package process

import (
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

// KillLeader kills the node that n1 names as the leader. n1 must be up, and speak no TLS. restart starts the
// killed node with the same arguments, and waits until it is ready.
func (c Cluster) KillLeader(t testing.TB) (restart func()) {
	t.Helper()
	var leader *Node
	if err := eventually.NoError(func() (err error) { leader, err = c.leader(); return err }); err != nil {
		t.Fatal(err)
	}
	leader.Kill()
	return func() {
		t.Helper()
		if err := errors.Join(leader.Restart(), leader.AwaitReady()); err != nil {
			t.Fatal(err)
		}
	}
}

func (c Cluster) leader() (*Node, error) {
	resp, err := http.Get(c.URLs()[0] + "/v1/cluster")
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var status struct{ Leader string }
	err = json.NewDecoder(resp.Body).Decode(&status)
	i := slices.IndexFunc(c, func(n *Node) bool { return n.ID == status.Leader })
	if i < 0 {
		return nil, errors.Join(errors.New("there is no leader"), err)
	}
	return c[i], nil
}
