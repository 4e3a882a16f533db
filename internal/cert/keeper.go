package cert

import (
	"bytes"
	"cmp"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/onced/onced/internal/loglimit"
)

// Config has the TLS settings of a node, or of a gateway next to a service.
type Config struct {
	// File is the path of the cluster file. If it is empty, only the port on which a gateway serves its
	// clients uses TLS, with Cert.
	File string
	// Cert and Key are the paths of the certificate that clients are shown, and of its key, in PEM.
	// If they are empty, the node makes its own from the cluster file.
	Cert, Key string
	// Migration is set while a running cluster changes to TLS: the ports also accept plain text,
	// and the node uses plain text with peers that have no TLS yet.
	Migration bool
	// Node is the id of the node.
	Node string
	// Addrs are IP addresses that clients may use for the node, although their connections arrive
	// at another one, as behind NAT.
	Addrs []net.IP
	// Log receives problems with the files while the node runs. Metrics may be nil.
	Log     *slog.Logger
	Metrics prometheus.Registerer

	// For tests: a short time between two checks of the files, and a wrong clock.
	checkInterval time.Duration
	now           func() time.Time
}

// Keeper has the certificates of a node. It makes them itself, signed by the authority in the
// cluster file. Clients may get Config.Cert instead. While the node runs, Keeper reads changed
// files again, and renews the certificates that it has made.
type Keeper struct {
	cfg        Config
	metrics    *metrics
	issuer     atomic.Pointer[issuer]          // makes certificates; nil without a cluster file
	configured atomic.Pointer[tls.Certificate] // Config.Cert, or nil without one
	clients    atomic.Pointer[tls.Config]      // for connections from clients
	nodes      *tls.Config                     // for connections between nodes
	files      []*watchedFile
	stop       chan struct{}
	running    sync.WaitGroup

	distrustLog *loglimit.Limiter // for reportDistrust
}

// watchedFile is the cluster file, or Config.Cert with its key. It is read every 10 s, and used if changed.
type watchedFile struct {
	name     string // of the file, in logs and metrics
	read     func() ([]byte, error)
	use      func(content []byte) error
	content  []byte    // as it was last used
	fault    string    // why the current content cannot be used, or ""
	warnedAt time.Time // when the log last said that it expires soon
}

// Open reads the files of cfg, and watches them until Close. It fails if one of them cannot be used.
func Open(cfg Config) (*Keeper, error) {
	cfg.checkInterval = cmp.Or(cfg.checkInterval, 10*time.Second)
	if cfg.now == nil {
		cfg.now = time.Now
	}
	k := &Keeper{cfg: cfg, metrics: newMetrics(cfg.Metrics), stop: make(chan struct{}), distrustLog: loglimit.New(time.Minute)}
	k.nodes = k.peerTLS()
	if cfg.File != "" {
		k.files = append(k.files, &watchedFile{name: cfg.File, read: func() ([]byte, error) { return readClusterFile(cfg.File) }, use: k.useClusterFile})
	}
	if cfg.Cert != "" {
		k.files = append(k.files, &watchedFile{name: cfg.Cert, read: k.readConfigured, use: k.useConfigured})
	}
	for _, w := range k.files {
		if err := k.load(w); err != nil {
			return nil, err
		}
		k.metrics.failed.WithLabelValues(w.name).Set(0)
	}
	k.checkExpiry()
	k.running.Go(k.watch)
	return k, nil
}

// Close stops watching the files. k may be nil.
func (k *Keeper) Close() {
	if k == nil {
		return
	}
	close(k.stop)
	k.running.Wait()
}

func (k *Keeper) watch() {
	ticks := time.Tick(k.cfg.checkInterval)
	for {
		select {
		case <-k.stop:
			return
		case <-ticks:
		}
		for _, w := range k.files {
			k.reload(w)
		}
		k.checkExpiry()
		if i := k.issuer.Load(); i != nil && i.isOutdated(k.cfg.now()) {
			if err := k.renew(i.file); err != nil {
				k.cfg.Log.Error("certificates could not be renewed: the old ones stay in use", "error", err)
			}
		}
	}
}

// load reads a file, and uses its content if that is new.
func (k *Keeper) load(w *watchedFile) error {
	content, err := w.read()
	if err != nil || w.content != nil && bytes.Equal(content, w.content) {
		return err
	}
	if err := w.use(content); err != nil {
		return err
	}
	w.content = content
	return nil
}

// endSessions forces full handshakes after a certificate was replaced. A client that keeps resuming its
// session would go on with the old certificate, even after that has expired. And a client that does not trust
// the new one fails now, and not when the node restarts. New TLS settings have new keys for session tickets.
func (k *Keeper) endSessions() { k.clients.Store(k.clientTLS()) }

// reload calls load while the node runs. A file with an error changes nothing, and the
// error is logged once.
func (k *Keeper) reload(w *watchedFile) {
	before, fault, failed := w.content, "", 0.0
	if err := k.load(w); err != nil {
		fault, failed = err.Error(), 1
	}
	k.metrics.failed.WithLabelValues(w.name).Set(failed)
	switch {
	case fault != "" && fault != w.fault:
		k.cfg.Log.Error("a certificate file cannot be used: the previous one stays in use", "file", w.name, "error", fault)
	case fault == "" && !bytes.Equal(before, w.content):
		k.cfg.Log.Info("reloaded a certificate file", "file", w.name, "digest", k.Digest())
	}
	w.fault = fault
}

func (k *Keeper) useClusterFile(content []byte) error {
	f, err := parseAt(k.cfg.File, content)
	if err != nil {
		return err
	}
	if err := f.checkKeys(k.cfg.File); err != nil {
		return err
	}
	return k.renew(f)
}

func (k *Keeper) renew(f *File) error {
	i, err := newIssuer(f, k.cfg.Node, k.cfg.now())
	if err != nil {
		return err
	}
	k.issuer.Store(i)
	k.endSessions()
	return nil
}

func (k *Keeper) readConfigured() ([]byte, error) {
	chain, err := ReadFile(k.cfg.Cert)
	if err != nil {
		return nil, err
	}
	key, err := ReadFile(k.cfg.Key)
	return append(append(chain, '\n'), key...), err
}

func (k *Keeper) useConfigured(both []byte) error {
	c, err := tls.X509KeyPair(both, both) // it picks the certificates and the key out of the joined PEM
	if err != nil {
		return fmt.Errorf("certificate %s with key %s: %w", k.cfg.Cert, k.cfg.Key, err)
	}
	k.configured.Store(&c)
	k.endSessions()
	return nil
}

// Digest returns the digest of the cluster file in use, or "" without one. k may be nil.
func (k *Keeper) Digest() string {
	if k == nil || k.issuer.Load() == nil {
		return ""
	}
	return k.issuer.Load().digest
}

// UntrustedAuthority returns the name of an authority that a gateway should trust and does not, or "".
// trusted has the fingerprints of those that it trusts. It should trust the authority that signs
// now, and the one that signs after the next step of `onced cert rotate`. k may be nil.
func (k *Keeper) UntrustedAuthority(trusted []string) string {
	if k == nil || k.issuer.Load() == nil {
		return ""
	}
	f := k.issuer.Load().file
	needed := f.authorities[:1] // the one that signs now
	if f.Step() == Introduced { // the second one is new, and will sign after the next step
		needed = f.authorities
	}
	for _, a := range needed {
		if !slices.Contains(trusted, a.fingerprint()) {
			return a.cert.Subject.CommonName
		}
	}
	return ""
}

// Mode returns what the ports for the API and for peers accept: "on" for TLS, "off" for plain text,
// "migration" for both. The gateway's port does not count, as it can use TLS without a cluster
// file. k may be nil.
func (k *Keeper) Mode() string {
	switch {
	case k == nil || k.cfg.File == "":
		return "off"
	case k.cfg.Migration:
		return "migration"
	}
	return "on"
}

// IsOperator reports whether secret is an operator's (File.Secret), and came over a TLS connection
// to the server name ClusterName. onced's own commands use that name, and send the secret only
// after the node has shown a certificate of the cluster. conn is nil for plain text. k may be nil.
func (k *Keeper) IsOperator(conn *tls.ConnectionState, secret string) bool {
	if k == nil || k.issuer.Load() == nil || conn == nil || conn.ServerName != ClusterName {
		return false
	}
	return slices.ContainsFunc(k.issuer.Load().operators, func(known []byte) bool {
		return subtle.ConstantTimeCompare(known, []byte(secret)) == 1
	})
}

// clientTLS returns the TLS settings for clients. They get Config.Cert, if there is one. Only
// onced's own commands, which ask for ClusterName, always get a certificate that the cluster has
// signed. HTTP/2 is not offered.
func (k *Keeper) clientTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"}, DynamicRecordSizingDisabled: true,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			i := k.issuer.Load()
			if c := k.configured.Load(); c != nil && (i == nil || hello.ServerName != ClusterName) {
				return c, nil
			}
			return i.forClient(hello.ServerName, hello.Conn.LocalAddr(), k.cfg.Addrs)
		},
	}
}

// peerTLS returns the TLS settings between nodes, for both ends. Sessions are not resumed, so that
// each connection checks the certificates.
func (k *Keeper) peerTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true,
		ClientAuth: tls.RequireAnyClientCert,
		// VerifyConnection checks the certificate instead. The usual check also looks at dates, so
		// a wrong clock would cut off a node.
		InsecureSkipVerify: true,
		GetCertificate:     func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return k.issuer.Load().node, nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return k.issuer.Load().node, nil
		},
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 {
				return errNoNode
			}
			return k.issuer.Load().file.checkNode(k.cfg.Node, s.PeerCertificates[0])
		},
	}
}

type metrics struct {
	failed, expires *prometheus.GaugeVec
	plain, refused  *prometheus.CounterVec
}

func newMetrics(to prometheus.Registerer) *metrics {
	in := promauto.With(to)
	return &metrics{
		failed: in.NewGaugeVec(prometheus.GaugeOpts{
			Name: "onced_reload_failed", Help: "1 while a changed certificate file fails to reload. The previous version stays in use.",
		}, []string{"file"}),
		expires: in.NewGaugeVec(prometheus.GaugeOpts{
			Name: "onced_certificate_expires_seconds", Help: "Seconds until expiry of the certificates that the node does not renew itself: cluster (the CA) or http (--http-cert).",
		}, []string{"certificate"}),
		plain: in.NewCounterVec(prometheus.CounterOpts{
			Name: "onced_plain_connections_total", Help: "Connections in plain text to ports that also accept TLS, by port.",
		}, []string{"port"}),
		refused: in.NewCounterVec(prometheus.CounterOpts{
			Name: "onced_certificate_refused_total", Help: "Connections that ended because the client, or another node, does not trust this node's certificate, by port.",
		}, []string{"port"}),
	}
}

const (
	warnBeforeExpiry = 30 * 24 * time.Hour
	warnInterval     = 24 * time.Hour
)

// checkExpiry updates the metric of expiry dates, and warns once a day of a certificate that expires
// soon: within 30 days or, if it is valid for less than 90, in the last third of its time.
func (k *Keeper) checkExpiry() {
	for _, w := range k.files {
		var name string
		var c *x509.Certificate
		if w.name == k.cfg.File {
			name, c = "cluster", k.issuer.Load().file.authorities[0].cert
		} else {
			name, c = "http", k.configured.Load().Leaf
		}
		left := c.NotAfter.Sub(k.cfg.now())
		k.metrics.expires.WithLabelValues(name).Set(left.Seconds())
		if left < min(warnBeforeExpiry, c.NotAfter.Sub(c.NotBefore)/3) && time.Since(w.warnedAt) >= warnInterval {
			w.warnedAt = time.Now()
			k.cfg.Log.Warn("a certificate expires soon: replace it", "certificate", name, "file", w.name, "expires", c.NotAfter)
		}
	}
}
