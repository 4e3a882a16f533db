// Package cert reads and writes the cluster file, and makes certificates from it.
//
// The cluster file holds the certificate authority of one cluster: a certificate and its key. Every
// node has a copy, and makes its own certificates from it in memory. So nobody has to request or
// renew the certificates of nodes. A user who can read the file can do everything that an operator
// can. Applications get only the part without the key, which `onced cert ca` prints: with it, they
// check the certificates of nodes.
package cert

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"time"
)

// File is the content of a cluster file, or of the part for applications. It is never changed.
type File struct {
	// The first authority signs the certificates of nodes. There is a second one only while the
	// authority is being replaced, and then both are trusted.
	authorities []authority
}

type authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey // nil in the part for applications
}

const (
	lifetime = 10 * 365 * 24 * time.Hour
	// An authority is valid from a day before it is made, as the clocks of other hosts may be
	// behind.
	clockTolerance = 24 * time.Hour
)

// New makes a cluster file with a new authority.
func New(now time.Time) (*File, error) {
	a, err := newAuthority(now.Add(-clockTolerance))
	return &File{[]authority{a}}, err
}

func newAuthority(from time.Time) (authority, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return authority{}, fmt.Errorf("generate key: %w", err)
	}
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: "onced cluster " + rand.Text()[:8]},
		NotBefore: from, NotAfter: from.Add(lifetime),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true,
		KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return authority{}, fmt.Errorf("create CA: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	return authority{cert, key}, err
}

const (
	typeCertificate = "CERTIFICATE"
	typeKey         = "PRIVATE KEY"
	fileHead        = "This is the cluster file of onced (onced cert --help). Whoever can read it is an operator.\n"
)

// Parse reads a cluster file, or the part for applications.
func Parse(data []byte) (*File, error) {
	f := &File{}
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		switch last := len(f.authorities) - 1; block.Type {
		case typeCertificate:
			c, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil, fmt.Errorf("read certificate: %w", err)
			}
			if !c.IsCA {
				return nil, errors.New("its certificate is not a CA certificate: a certificate of your own belongs in --http-cert, and `onced cert init` makes a cluster file")
			}
			f.authorities = append(f.authorities, authority{cert: c})
		case typeKey:
			key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
			if err != nil {
				return nil, fmt.Errorf("read key: %w", err)
			}
			private, ok := key.(*ecdsa.PrivateKey)
			if !ok || last < 0 || !private.PublicKey.Equal(f.authorities[last].cert.PublicKey) {
				return nil, errors.New("it holds a key that does not belong to the certificate before it")
			}
			f.authorities[last].key = private
		}
	}
	if len(f.authorities) == 0 {
		return nil, errors.New("it holds no certificate: is it truncated?")
	}
	return f, nil
}

func (f *File) Encode() ([]byte, error) {
	out := bytes.NewBufferString(fileHead)
	for _, a := range f.authorities {
		der, err := x509.MarshalPKCS8PrivateKey(a.key)
		if err != nil {
			return nil, fmt.Errorf("encode key: %w", err)
		}
		out.Write(pem.EncodeToMemory(&pem.Block{Type: typeCertificate, Bytes: a.cert.Raw}))
		out.Write(pem.EncodeToMemory(&pem.Block{Type: typeKey, Bytes: der}))
	}
	return out.Bytes(), nil
}

// Trusted returns, as PEM, the certificates that applications trust.
func (f *File) Trusted() (out []byte) {
	for _, a := range f.authorities {
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: typeCertificate, Bytes: a.cert.Raw})...)
	}
	return out
}

// Digest identifies the file in logs and in `onced cert status`. It is a hash of the certificates
// alone, so it reveals nothing about the keys.
func (f *File) Digest() string {
	h := sha256.New()
	for _, a := range f.authorities {
		h.Write(a.cert.Raw)
	}
	return hex.EncodeToString(h.Sum(nil)[:6])
}

func (f *File) Fingerprints() (all []string) {
	for _, a := range f.authorities {
		all = append(all, a.fingerprint())
	}
	return all
}

func (a authority) fingerprint() string { return (&File{[]authority{a}}).Digest() }

// Authorities returns the certificates that nodes and applications with the file trust. The first
// one signs.
func (f *File) Authorities() (all []*x509.Certificate) {
	for _, a := range f.authorities {
		all = append(all, a.cert)
	}
	return all
}

// Step is how far the replacement of authority A by B has come. Each Rotate leads to the next step:
//
//	Settled       A signs
//	Introduced    A signs, B is trusted too
//	Switched      B signs, A is still trusted
//	Settled       B signs
//
// Nodes with the files of two neighbouring steps trust each other. So the file can be replaced on
// one node after the other.
type Step int

const (
	Settled    Step = iota // one authority
	Introduced             // the new one is trusted
	Switched               // the new one signs, the old one is trusted
)

// Step returns how far the replacement has come. Of two authorities, the new one is the one that is
// valid from a later time.
func (f *File) Step() Step {
	switch {
	case len(f.authorities) < 2:
		return Settled
	case f.authorities[0].cert.NotBefore.Before(f.authorities[1].cert.NotBefore):
		return Introduced
	}
	return Switched
}

// Rotate returns the file of the next step.
func (f *File) Rotate(now time.Time) (*File, error) {
	first := f.authorities[0]
	switch f.Step() {
	case Introduced:
		return &File{[]authority{f.authorities[1], first}}, nil
	case Switched:
		return &File{[]authority{first}}, nil
	}
	from := now.Add(-clockTolerance).Truncate(time.Second)
	if old := first.cert.NotBefore; !from.After(old) { // Step compares these dates
		from = old.Add(time.Second)
	}
	next, err := newAuthority(from)
	return &File{[]authority{first, next}}, err
}

const secretPrefix = "onced_operator_"

// Secret returns the secret by which commands with the file authenticate as an operator. It is
// derived from the authority's key, so every node knows it too. It is empty if the file has no key.
func (f *File) Secret() string { return f.authorities[0].secret() }

func (a authority) secret() string {
	if a.key == nil {
		return ""
	}
	key, err := a.key.Bytes()
	if err != nil {
		return ""
	}
	secret, err := hkdf.Key(sha256.New, key, nil, "onced operator", sha256.Size)
	if err != nil {
		return ""
	}
	return secretPrefix + hex.EncodeToString(secret)
}
