package cert

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// ClusterName is the server name that onced's own commands use for every node. For this name, a
// node with --tls always shows a certificate that its cluster has signed, even if other clients get
// the one of --http-cert.
const ClusterName = "cluster.onced"

// ClientConfig returns the TLS settings of commands and gateways that connect to a node. They trust
// every node whose certificate was signed by an authority in f. They ignore the certificate's
// dates: an operator must be able to reach a node whose clock is wrong.
func (f *File) ClientConfig() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12, ServerName: ClusterName,
		// VerifyConnection checks the certificate instead, as the usual check refuses expired ones.
		InsecureSkipVerify: true,
		VerifyConnection: func(s tls.ConnectionState) error {
			leaf := s.PeerCertificates[0]
			if !f.signed(leaf) || leaf.VerifyHostname(ClusterName) != nil {
				return errors.New("the node has another cluster file, or a proxy in between terminates TLS: " +
					"compare `onced cert status` on both hosts")
			}
			return nil
		},
	}
}

func (f *File) signed(c *x509.Certificate) bool {
	return slices.ContainsFunc(f.authorities, func(a authority) bool { return c.CheckSignatureFrom(a.cert) == nil })
}

// The certificate that a node shows to its peers names the node and the digest of its cluster file,
// for example onced:node:n1:0123456789ab. If two nodes have different files, the error names both.
const nodeScheme, nodePrefix = "onced", "node:"

func nodeName(id, digest string) *url.URL {
	return &url.URL{Scheme: nodeScheme, Opaque: nodePrefix + id + ":" + digest}
}

// nodeOf returns the id and the digest that a node's certificate names, or "" for any other
// certificate.
func nodeOf(c *x509.Certificate) (id, digest string) {
	if len(c.URIs) != 1 || c.URIs[0].Scheme != nodeScheme {
		return "", ""
	}
	id, digest, _ = strings.Cut(strings.TrimPrefix(c.URIs[0].Opaque, nodePrefix), ":")
	return id, digest
}

// OtherFileError is the error for a connection between nodes with different cluster files.
type OtherFileError struct{ Here, HereDigest, There, ThereDigest string }

func (e *OtherFileError) Error() string {
	return fmt.Sprintf("%s and %s have different cluster files (%s and %s: see `onced cert status`): copy the right one to both hosts", e.Here, e.There, e.HereDigest, e.ThereDigest)
}

var errNoNode = errors.New("the certificate is not a node certificate")

// checkNode checks that an authority of f has signed c, the certificate of a peer. self is the id
// of this node, for the error. Dates are ignored, as a wrong clock must not cut off a node.
func (f *File) checkNode(self string, c *x509.Certificate) error {
	id, digest := nodeOf(c)
	switch {
	case id == "":
		return errNoNode
	case !f.signed(c):
		return &OtherFileError{self, f.Digest(), printable(id), printable(digest)}
	}
	return nil
}

// printable escapes and shortens a text for the log. An attacker may have sent it.
func printable(s string) string { return strings.Trim(fmt.Sprintf("%+.64q", s), `"`) }

// Operator adapts t for onced's own commands. Over https, the result trusts only nodes of the
// cluster, and sends them the operator's secret (File.Secret). It sends no secret if f has no key,
// like the output of `onced cert ca`. If f is nil, Operator returns t unchanged.
func (f *File) Operator(t *http.Transport) http.RoundTripper {
	if f == nil {
		return t
	}
	t.TLSClientConfig = f.ClientConfig()
	if !f.hasKey() {
		return t
	}
	return &operator{t, "Bearer " + f.Secret()}
}

type operator struct {
	*http.Transport
	authorization string
}

// RoundTrip adds the operator's secret, unless the request has a token.
func (o *operator) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Scheme == "https" && r.Header.Get("Authorization") == "" {
		r = r.Clone(r.Context())
		r.Header.Set("Authorization", o.authorization)
	}
	return o.Transport.RoundTrip(r)
}
