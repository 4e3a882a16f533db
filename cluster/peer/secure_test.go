package peer

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/cert"
)

// clusterFile creates a cluster file, and returns its path.
func clusterFile(t *testing.T) string {
	t.Helper()
	f, err := cert.New(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "onced.pem")
	if err := f.Create(path); err != nil {
		t.Fatal(err)
	}
	return path
}

// secure makes n start with the certificate of the node as.
func (n *machine) secure(as, file string, migration bool) {
	n.s.t.Helper()
	k, err := cert.Open(cert.Config{File: file, Node: as, Migration: migration, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		n.s.t.Fatal(err)
	}
	n.s.t.Cleanup(k.Close)
	n.certificates = k
}

func TestNodesProveWhoTheyAre(t *testing.T) {
	s, file := newSite(t, "n1", "n2"), clusterFile(t)
	n1, n2 := s.nodes["n1"], s.nodes["n2"]
	n1.secure("n1", file, false)
	n2.secure("n2", file, false)
	s.start("n1", "n2")
	s.wantFormed("n1", "n2")

	n2.secure("n3", file, false)
	n2.restart()
	_, err := n1.t.Hello(n1.ctx(), n2.addr)
	wantError(t, err, "does not prove that it leads to n2", "belongs to n3")
	_, err = n2.t.Hello(n2.ctx(), n1.addr)
	wantRefusal(t, err, CodeUnproven, "n1")
	wantError(t, err, "belongs to n3")
}

func TestNodesWithDifferentClusterFilesNameBoth(t *testing.T) {
	s := newSite(t, "n1", "n2")
	n1, n2 := s.nodes["n1"], s.nodes["n2"]
	n1.secure("n1", clusterFile(t), false)
	n2.secure("n2", clusterFile(t), false)
	s.start("n1", "n2")
	digests := []string{n1.certificates.Digest(), n2.certificates.Digest()}
	n1.says("different cluster files", digests[0], digests[1], "level=ERROR")
	n2.says("different cluster files", digests[0], digests[1], "level=ERROR")
	s.await("the reason", func() bool { return strings.Contains(fmt.Sprint(n1.t.WhyNotFormed()), "n1 and n2") })
	wantError(t, n1.t.WhyNotFormed(), "n1 and n2", digests[0], digests[1])
	s.wantUnformed("n1", "n2")
}

// In each step, nodes that have migrated meet nodes that have not.
func TestAClusterMigratesNodeByNode(t *testing.T) {
	s, file := formedSite(t), clusterFile(t)
	all := []*machine{s.nodes["n1"], s.nodes["n2"], s.nodes["n3"]}
	meet := func() {
		t.Helper()
		for _, from := range all {
			for _, to := range all {
				if _, err := from.t.Hello(from.ctx(), to.addr); err != nil {
					t.Errorf("%s to %s: %v", from.id, to.id, err)
				}
			}
		}
	}
	for _, migration := range []bool{true, false} {
		for _, n := range all {
			n.secure(n.id, file, migration)
			n.restart()
			meet()
		}
	}
	// A forgotten node learns that it was forgotten.
	all[0].certificates = nil
	all[0].restart()
	_, err := all[0].t.Hello(all[0].ctx(), all[1].addr)
	wantRefusal(t, err, CodeUnproven, "n2")
	wantError(t, err, "n2 speaks TLS", "start n1 with --tls")
	_, err = all[1].t.Hello(all[1].ctx(), all[0].addr)
	wantError(t, err, "--tls")
	if errors.As(err, new(*Refusal)) {
		t.Error("a node that cannot respond refuses")
	}
}
