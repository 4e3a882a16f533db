package cert

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/internal/tests/eventually"
)

func newFile(t *testing.T) *File {
	t.Helper()
	f, err := New(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func rotated(t *testing.T, f *File) *File {
	t.Helper()
	f, err := f.Rotate(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func save(t *testing.T, f *File, path string) {
	t.Helper()
	data, err := f.Encode()
	if err == nil {
		err = os.WriteFile(path, data, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// keeper returns a Keeper of node id with the file f. It checks the file every 2 ms.
func keeper(t *testing.T, id string, f *File, change func(*Config)) *Keeper {
	t.Helper()
	c := Config{File: filepath.Join(t.TempDir(), "onced.pem"), Node: id, Log: slog.New(slog.DiscardHandler), checkInterval: 2 * time.Millisecond}
	save(t, f, c.File)
	if change != nil {
		change(&c)
	}
	k, err := Open(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(k.Close)
	return k
}

// meet connects two nodes, and returns the error of each.
func meet(t *testing.T, from, to *Keeper) (dialled, accepted error) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	judged := make(chan error, 1)
	go func() {
		raw, err := l.Accept()
		if err != nil {
			judged <- err
			return
		}
		c := to.PeerConn(raw)
		defer c.Close()
		if err = c.Handshake(); err == nil {
			err = to.CheckPeer(c, from.cfg.Node)
		}
		if err == nil {
			_, err = c.Write([]byte("x"))
		}
		judged <- err
	}()
	c, dialled := from.DialPeer(t.Context(), func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", l.Addr().String())
	})
	if dialled == nil {
		defer c.Close()
		if dialled = from.CheckPeer(c, to.cfg.Node); dialled == nil {
			_, dialled = io.ReadFull(c, make([]byte, 1))
		}
	}
	return dialled, <-judged
}

func TestFilesOfNeighbouringStepsWorkTogether(t *testing.T) {
	steps := []*File{newFile(t)}
	for range 3 {
		steps = append(steps, rotated(t, steps[len(steps)-1]))
	}
	if steps[1].Step() != Introduced || steps[2].Step() != Switched || steps[3].Step() != Settled {
		t.Fatalf("steps %v %v %v", steps[1].Step(), steps[2].Step(), steps[3].Step())
	}
	for i, next := range steps[1:] {
		old := steps[i]
		a, b := keeper(t, "n1", old, nil), keeper(t, "n2", next, nil)
		for _, pair := range [][2]*Keeper{{a, b}, {b, a}, {b, b}} {
			if dialled, accepted := meet(t, pair[0], pair[1]); dialled != nil || accepted != nil {
				t.Errorf("step %d: %v, %v", i, dialled, accepted)
			}
		}
		shown := &tls.ConnectionState{ServerName: ClusterName}
		if !a.IsOperator(shown, next.Secret()) || !b.IsOperator(shown, old.Secret()) {
			t.Errorf("step %d: the operator with the file of the other step is refused", i)
		}
	}
	first, last := keeper(t, "n1", steps[0], nil), keeper(t, "n2", steps[3], nil)
	if dialled, accepted := meet(t, first, last); dialled == nil || accepted == nil {
		t.Error("the old authority is still trusted")
	}
	if last.IsOperator(&tls.ConnectionState{ServerName: ClusterName}, steps[0].Secret()) {
		t.Error("the old file is still an operator's")
	}
}

func TestNodesWithDifferentFilesNameBoth(t *testing.T) {
	a, b := keeper(t, "n1", newFile(t), nil), keeper(t, "n2", newFile(t), nil)
	dialled, _ := meet(t, a, b)
	if other := (*OtherFileError)(nil); !errors.As(dialled, &other) || *other != (OtherFileError{"n1", a.Digest(), "n2", b.Digest()}) {
		t.Errorf("n1 says %v", dialled)
	}
}

func TestTheOperatorsSecretNeedsAProvenConnection(t *testing.T) {
	f := newFile(t)
	k := keeper(t, "n1", f, nil)
	for _, test := range []struct {
		conn   *tls.ConnectionState
		secret string
		want   bool
	}{
		{&tls.ConnectionState{ServerName: ClusterName}, f.Secret(), true},
		{&tls.ConnectionState{ServerName: ClusterName}, newFile(t).Secret(), false},
		{&tls.ConnectionState{ServerName: ClusterName}, "", false},
		{&tls.ConnectionState{ServerName: "api.example"}, f.Secret(), false},
		{&tls.ConnectionState{}, f.Secret(), false}, // plain text, or an address
		{nil, f.Secret(), false},
	} {
		if got := k.IsOperator(test.conn, test.secret); got != test.want {
			t.Errorf("%+v: %v", test, got)
		}
	}
}

// The clients only trust what `onced cert ca` prints.
func TestClientsFindTheNameThatTheyUsed(t *testing.T) {
	f := newFile(t)
	k := keeper(t, "n1", f, func(c *Config) { c.Addrs = []net.IP{net.ParseIP("203.0.113.7")} })
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(f.Trusted()) {
		t.Fatal("no certificates to trust")
	}
	for _, name := range []string{"localhost", "Onced.Example", "127.0.0.1", "203.0.113.7", "a_b.svc.cluster.local"} {
		if err := shakeHands(t, k, &tls.Config{ServerName: name, RootCAs: roots}); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := shakeHands(t, k, newFile(t).ClientConfig()); err == nil {
		t.Error("a command with another cluster file trusts the node")
	}
}

func shakeHands(t *testing.T, k *Keeper, config *tls.Config) error {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if raw, err := l.Accept(); err == nil {
			c := k.ClientConn("api", raw)
			_ = c.Handshake()
			_, _ = io.Copy(io.Discard, c)
			c.Close()
		}
	}()
	c, err := tls.Dial("tcp", l.Addr().String(), config)
	if err == nil {
		c.Close()
	}
	return err
}

func TestSessionsEndWhenTheFileChanges(t *testing.T) {
	f := newFile(t)
	log := make(lines, 100)
	k := keeper(t, "n1", f, func(c *Config) { c.Log = slog.New(slog.NewTextHandler(log, nil)) })
	client := f.ClientConfig() // it never learns of another authority
	client.ClientSessionCache = tls.NewLRUClientSessionCache(0)
	for _, next := range []*File{rotated(t, f), rotated(t, rotated(t, f))} {
		if err := shakeHands(t, k, client); err != nil {
			t.Fatal(err)
		}
		save(t, next, k.cfg.File)
		eventually.True(t, "the file to be read", func() bool { return k.Digest() == next.Digest() })
	}
	if err := shakeHands(t, k, client); err == nil {
		t.Error("a client resumes a session with a node whose certificate it does not trust")
	}
	eventually.True(t, "the node to log it", func() bool { return strings.Contains(<-log, "a client rejects this node's certificate") })
}

func TestASessionEndsBeforeItsCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, startedAt := newFile(t), time.Now()
		k := keeper(t, "n1", f, func(c *Config) { c.checkInterval = time.Hour })
		// Go drops a session whose certificate has expired, but OpenSSL does not. With a clock that stands still, nor does Go.
		client := &tls.Config{ServerName: "n1.example", InsecureSkipVerify: true, ClientSessionCache: tls.NewLRUClientSessionCache(0), Time: func() time.Time { return startedAt }}
		const connections = 40 // in ten days
		resumed := 0
		for range connections {
			near, far := net.Pipe()
			go func() {
				if c := k.ClientConn("api", far); c.Handshake() == nil {
					_, _ = c.Write([]byte("x"))
				}
			}()
			c := tls.Client(near, client)
			_, err := c.Read(make([]byte, 1)) // also reads the session ticket
			if err := errors.Join(err, near.Close()); err != nil {
				t.Fatal(err)
			}
			if c.ConnectionState().DidResume {
				resumed++
			}
			if time.Now().After(c.ConnectionState().PeerCertificates[0].NotAfter) {
				t.Fatalf("after %v, the client's session has an expired certificate", time.Since(startedAt))
			}
			time.Sleep(6*time.Hour + time.Second)
		}
		if resumed < connections/2 {
			t.Errorf("only %d of %d connections resumed a session", resumed, connections)
		}
	})
}

// lines takes the lines of a log.
type lines chan string

func (l lines) Write(b []byte) (int, error) {
	l <- string(b)
	return len(b), nil
}

func TestAnAuthorityThatAGatewayLacksIsNamed(t *testing.T) {
	old := newFile(t)
	introduced := rotated(t, old)
	switched := rotated(t, introduced)
	was, new := introduced.Authorities()[0].Subject.CommonName, introduced.Authorities()[1].Subject.CommonName
	for name, tc := range map[string]struct {
		nodes, gateway *File
		missing        string
	}{
		"no rotation":               {old, old, ""},
		"step 1, old file":          {introduced, old, new},
		"step 1, new file":          {introduced, introduced, ""},
		"step 1, file of the end":   {introduced, rotated(t, switched), was},
		"step 2, old file":          {switched, old, new},
		"step 2, file of step 1":    {switched, introduced, ""},
		"step 3, file of step 1":    {rotated(t, switched), introduced, ""},
		"step 2, file of the end":   {switched, rotated(t, switched), ""},
		"a node without TLS, plain": {nil, old, ""},
	} {
		t.Run(name, func(t *testing.T) {
			var k *Keeper
			if tc.nodes != nil {
				k = keeper(t, "n1", tc.nodes, nil)
			}
			if got := k.UntrustedAuthority(tc.gateway.Fingerprints()); got != tc.missing {
				t.Errorf("it misses %q, want %q", got, tc.missing)
			}
		})
	}
}

// failed returns how many files cannot be used, according to the metric.
func failed(t *testing.T, metrics *prometheus.Registry) float64 {
	t.Helper()
	families, err := metrics.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range families {
		if m.GetName() == "onced_reload_failed" {
			sum := 0.0
			for _, file := range m.GetMetric() {
				sum += file.GetGauge().GetValue()
			}
			return sum
		}
	}
	t.Fatal("there is no metric")
	return 0
}

func TestABadFileChangesNothingAndAGoodOneIsUsed(t *testing.T) {
	f, metrics := newFile(t), prometheus.NewRegistry()
	k := keeper(t, "n1", f, func(c *Config) { c.Metrics = metrics })
	next := rotated(t, f)
	if err := os.WriteFile(k.cfg.File, []byte("rubbish"), 0o600); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the failure to be counted", func() bool { return failed(t, metrics) == 1 })
	if k.Digest() != f.Digest() {
		t.Error("the rubbish was used")
	}
	save(t, next, k.cfg.File)
	eventually.True(t, "the new file", func() bool { return k.Digest() == next.Digest() })
	eventually.True(t, "the failure to be over", func() bool { return failed(t, metrics) == 0 })
}

func TestErrorsAreNamedWithTheirRemedy(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "onced.pem")
	wants := func(err error, words ...string) {
		t.Helper()
		for _, w := range append(words, path) {
			if err == nil || !strings.Contains(err.Error(), w) {
				t.Errorf("%v does not say %q", err, w)
			}
		}
	}
	_, err := Read(path)
	wants(err, "does not exist", "cert init")
	f := newFile(t)
	if err := f.Create(path); err != nil {
		t.Fatal(err)
	}
	wants(newFile(t).Create(path), "exists", "cert rotate")
	if err := os.Chmod(path, 0o644); err != nil {
		t.Fatal(err)
	}
	_, err = Read(path)
	wants(err, "0644", "chmod o= ")
	if err := os.Chmod(path, 0o640); err != nil {
		t.Fatal(err)
	}
	if err := rotated(t, f).Replace(path); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o640 {
		t.Errorf("the mode was not kept: %v %v", info.Mode(), err)
	}
	if err := os.WriteFile(path, f.Trusted(), 0o644); err != nil {
		t.Fatal(err)
	}
	public, err := Read(path)
	if err != nil { // there is no secret in it
		t.Fatal(err)
	}
	wants(rotated(t, public).Replace(path), "no private key", "cert ca")
	_, err = Open(Config{File: path, Node: "n1"})
	wants(err, "no private key", "cert ca")
}

func TestWhatIsNoClusterFileIsRefused(t *testing.T) {
	a, err := newFile(t).Encode()
	if err != nil {
		t.Fatal(err)
	}
	b, err := newFile(t).Encode()
	if err != nil {
		t.Fatal(err)
	}
	key := b[bytes.Index(b, []byte("-----BEGIN PRIVATE")):]
	for name, data := range map[string][]byte{"nothing": nil, "half a file": a[:200], "a key of another": append(bytes.Clone(a), key...), "a key alone": key} {
		if _, err := Parse(data); err == nil {
			t.Errorf("%s is taken for a cluster file", name)
		}
	}
	if _, err := Parse(a); err != nil {
		t.Error(err)
	}
}

func TestCertificatesOfAnOldClusterAreShortEnoughForApple(t *testing.T) {
	f, err := New(time.Now().AddDate(-5, 0, 0))
	if err != nil {
		t.Fatal(err)
	}
	i, err := newIssuer(f, "n1", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	if valid := i.node.Leaf.NotAfter.Sub(i.node.Leaf.NotBefore); valid > 825*24*time.Hour {
		t.Errorf("valid for %v days", valid.Hours()/24)
	}
}

// The clock is a year off.
func TestAWrongClockCostsNoNode(t *testing.T) {
	f := newFile(t)
	right := keeper(t, "n1", f, nil)
	for _, off := range []time.Duration{-365 * 24 * time.Hour, 365 * 24 * time.Hour} {
		wrong := keeper(t, "n2", f, func(c *Config) { c.now = func() time.Time { return time.Now().Add(off) } })
		for _, pair := range [][2]*Keeper{{right, wrong}, {wrong, right}} {
			if dialled, accepted := meet(t, pair[0], pair[1]); dialled != nil || accepted != nil {
				t.Errorf("off by %v: %v, %v", off, dialled, accepted)
			}
		}
		if err := shakeHands(t, wrong, f.ClientConfig()); err != nil {
			t.Errorf("off by %v, its operator: %v", off, err)
		}
	}
}

func TestCertificatesAreRenewedWhenTheDateIsCorrected(t *testing.T) {
	f := newFile(t)
	roots := x509.NewCertPool()
	roots.AddCert(f.authorities[0].cert)
	application := &tls.Config{RootCAs: roots, ServerName: "localhost"}
	for _, days := range []int64{-9, 3 * 365} {
		var ahead atomic.Int64
		ahead.Store(days)
		k := keeper(t, "n1", f, func(c *Config) {
			c.now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load()) * 24 * time.Hour) }
		})
		if shakeHands(t, k, application) == nil {
			t.Errorf("%d days ahead, the certificate is valid", days)
		}
		// Add moves the monotonic clock too, and a real correction does not.
		if made := k.issuer.Load().made; made != made.Round(0) {
			t.Errorf("the certificate's age is counted by the monotonic clock: %v", made)
		}
		ahead.Store(0)
		eventually.True(t, "a valid certificate", func() bool { return shakeHands(t, k, application) == nil })
	}
}

// The authority of another cluster stands in for a public one.
func TestACertificateOfOnesOwnIsForClients(t *testing.T) {
	f, public := newFile(t), newFile(t)
	dir := t.TempDir()
	chain, key := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	signer, err := newIssuer(public, "", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := signer.forClient("onced.example", nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(leaf.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	for path, block := range map[string]*pem.Block{chain: {Type: typeCertificate, Bytes: leaf.Certificate[0]}, key: {Type: typeKey, Bytes: der}} {
		if err := os.WriteFile(path, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	metrics := prometheus.NewRegistry()
	k := keeper(t, "n1", f, func(c *Config) { c.Cert, c.Key, c.Metrics = chain, key, metrics })
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(public.Trusted())
	served := func() {
		t.Helper()
		if err := shakeHands(t, k, &tls.Config{ServerName: "onced.example", RootCAs: roots}); err != nil {
			t.Errorf("a client: %v", err)
		}
		if err := shakeHands(t, k, f.ClientConfig()); err != nil {
			t.Errorf("an operator: %v", err)
		}
	}
	served()
	if err := os.WriteFile(chain, []byte("rubbish"), 0o600); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the failure to be counted", func() bool { return failed(t, metrics) == 1 })
	served()
}
