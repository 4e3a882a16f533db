package cert

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"strings"
	"sync"
	"time"
)

const (
	// A node makes new certificates every 24 hours. The old ones stay valid for 7 more days, as the
	// clocks of clients may be ahead.
	renewal           = 24 * time.Hour
	validAfterRenewal = 7 * 24 * time.Hour
	// A certificate is valid from two years before it is made, as the clocks of clients may be
	// behind. With the 8 days above, that is 738 days. Apple's devices refuse more than 825.
	backdated = 2 * 365 * 24 * time.Hour
	// maxNames limits how many certificates for clients are kept: clients choose the names.
	maxNames = 1024
)

// issuer makes the certificates of one node: one for connections with peers, and one for each host
// name by which clients reach the node. A new issuer replaces this one after a day.
type issuer struct {
	file      *File
	digest    string            // of file: the certificate for peers names it (nodeName)
	key       *ecdsa.PrivateKey // of all its certificates
	node      *tls.Certificate  // for peers
	made      time.Time         // by the wall clock alone: the monotonic one misses a suspend, and a corrected date
	operators [][]byte          // secrets of operators, derived from the authorities' keys (File.Secret)

	mu    sync.Mutex
	names map[string]*tls.Certificate // for clients, by the name or address that they use
}

func newIssuer(f *File, node string, now time.Time) (*issuer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate key: %w", err)
	}
	i := &issuer{file: f, digest: f.Digest(), key: key, made: now.Round(0), names: map[string]*tls.Certificate{}}
	for _, a := range f.authorities {
		i.operators = append(i.operators, []byte(a.secret()))
	}
	i.node, err = i.issue(&x509.Certificate{
		URIs:        []*url.URL{nodeName(node, i.digest)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	})
	return i, err
}

// isOutdated reports whether the certificates are a day old, or not valid yet. They are not valid yet
// if the date was three years ahead, for example, and has been corrected.
func (i *issuer) isOutdated(now time.Time) bool {
	return now.Sub(i.made) >= renewal || i.made.Sub(now) > backdated
}

// issue fills in what all certificates have in common, and signs with the file's first authority.
func (i *issuer) issue(template *x509.Certificate) (*tls.Certificate, error) {
	signer := i.file.authorities[0]
	template.NotBefore, template.NotAfter = i.made.Add(-backdated), i.made.Add(renewal+validAfterRenewal)
	if from := signer.cert.NotBefore; from.After(template.NotBefore) {
		template.NotBefore = from
	}
	template.KeyUsage = x509.KeyUsageDigitalSignature
	der, err := x509.CreateCertificate(rand.Reader, template, signer.cert, i.key.Public(), signer.key)
	if err != nil {
		return nil, fmt.Errorf("issue certificate: %w", err)
	}
	leaf, err := x509.ParseCertificate(der)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: i.key, Leaf: leaf}, err
}

// forClient returns a certificate for the host name that a client uses for this node. If the client
// uses an IP address, name is empty. The certificate is then for local, the address at which the
// connection arrived. NAT may have changed that, so it is also for the known ones (Config.Addrs).
func (i *issuer) forClient(name string, local net.Addr, known []net.IP) (*tls.Certificate, error) {
	template := &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if isHostName(name) {
		template.DNSNames = []string{name}
	} else {
		host, _, _ := net.SplitHostPort(local.String())
		name = host
		for _, ip := range append([]net.IP{net.ParseIP(host)}, known...) {
			if ip != nil {
				template.IPAddresses = append(template.IPAddresses, ip)
			}
		}
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if c := i.names[name]; c != nil {
		return c, nil
	}
	c, err := i.issue(template)
	if err != nil {
		return nil, err
	}
	if len(i.names) >= maxNames {
		clear(i.names)
	}
	i.names[name] = c
	return c, nil
}

func isHostName(name string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyz0123456789-_."
	emptyLabel := name == "" || name[0] == '.' || strings.Contains(name, "..")
	return !emptyLabel && len(name) <= 253 && strings.Trim(name, allowed) == "" && net.ParseIP(name) == nil
}
