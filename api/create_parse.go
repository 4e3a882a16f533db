package api

import (
	"bytes"
	"crypto/sha256"
	"encoding/json/jsontext"
	"errors"
	"net/http"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/jsonbody"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
)

// This file turns the body of a create into its command.

// parseCreate reads the fields of a create. It returns the data, and a command with the key and the fingerprint.
func (s *server) parseCreate(x *exchange, f *fields) (c *fsm.Command, data jsontext.Value, err error) {
	inBody, data, stated := f.take("idempotencyKey"), f.take("data"), f.text("fingerprint", "")
	ttl := f.duration("ttl", limits.MinTTL, limits.MaxTTL, s.cfg.TTL) // not in the fingerprint: a retry with another ttl is a replay
	replaces := f.resourceID("replaces")
	expiresIn := f.duration("expires_in", limits.MinLifetime, limits.MaxLifetime, 0) // like ttl
	// For any other field, f.end returns "the body has no field …: use ", followed by f.known.
	f.known = []string{"idempotencyKey, and put what you want to store under data. The only other fields are fingerprint, ttl, replaces and expires_in"}
	if err := f.end(); err != nil {
		return nil, nil, err
	}
	if x.key, err = createKey(x.r.Header, inBody); err != nil {
		return nil, nil, err
	}
	if err := protocol.CheckNotMissingValue(x.key); err != nil {
		return nil, nil, err
	}
	if data == nil || data.Kind() == 'n' { // 'n' is the kind of null
		return nil, nil, wrong("data", "send any JSON value except null")
	}
	c = &fsm.Command{Kind: fsm.Kind_CREATE, Namespace: x.namespace, Key: x.key, Surface: fsm.Surface_SURFACE_CREATE, Ttl: ttl, Replaces: replaces, ExpiresIn: expiresIn}
	s.parsing.Do(len(data), func() { err = s.setFingerprint(c, data, stated) })
	return c, data, err
}

// setFingerprint sets the hash that tells a retry from another request with the same key. It ignores the order of
// the fields of data, white space, and how strings are escaped. Numbers count as they are written: 1.0 and 1 differ,
// and every digit of a long number counts.
//
// If the request states a fingerprint, that text is hashed instead, so data may differ between tries. A zero byte,
// with which no JSON begins, keeps the two kinds apart. A replace also hashes the id that it replaces:
//
//	{"data":7}                      sha256("7")
//	{"data":8,"fingerprint":"7"}    sha256("\x007")
//	{"data":7,"replaces":"r1"}      sha256("\x01r1\x017")
//
// The canonical form would be most of the work for a large retry, which usually has the very bytes of the original
// request. So the record of a large create also keeps a hash of those bytes, and such a retry takes its fingerprint.
func (s *server) setFingerprint(c *fsm.Command, data jsontext.Value, stated string) error {
	if stated == "" && len(data) > jsonbody.SmallBody {
		c.FormerFingerprint = hashOfCreate(c.Replaces, data)
		rec, _ := s.cluster.Lookup(c.Namespace, c.Key) // findReplay and begin report an error
		if rec.GetSurface() == c.Surface && bytes.Equal(rec.FormerFingerprint, c.FormerFingerprint) {
			c.Fingerprint = rec.Fingerprint
			return nil
		}
	}
	canonical, err := jsonbody.AppendCanonical(make([]byte, 0, len(data)), data, jsonbody.AsSent)
	if err != nil {
		return malformed("data", err)
	}
	if stated != "" { // only now, so that data is checked in both cases
		canonical = append([]byte{0}, stated...)
	}
	c.Fingerprint = hashOfCreate(c.Replaces, canonical)
	return nil
}

func hashOfCreate(replaces string, content []byte) []byte {
	if replaces != "" {
		content = append([]byte("\x01"+replaces+"\x01"), content...)
	}
	return new(sha256.Sum256(content))[:]
}

// keyRequired is the field "error" of the response if a request has no key, or an empty one in its body.
var keyRequired = []byte(`"Idempotency key is required"`)

// createKey returns the key from the header or the body, or from both if they agree.
func createKey(h http.Header, inBody jsontext.Value) (string, error) {
	key, err := protocol.ParseKey(h, protocol.KeyHeader)
	noHeader := errors.Is(err, protocol.KeyMissing)
	if inBody == nil || inBody.Kind() == 'n' {
		if noHeader {
			err = protocol.KeyMissing.With(`send the header Idempotency-Key, or the field "idempotencyKey"`).WithField("error", keyRequired)
		}
		return key, err
	}
	bodyKey, notString := asString("idempotencyKey", inBody)
	if notString != nil {
		return "", notString
	}
	if why, invalid := errors.AsType[*protocol.Problem](protocol.CheckKey(bodyKey)); invalid {
		p := protocol.KeyInvalid.With("idempotencyKey: " + why.Detail)
		if bodyKey == "" {
			p = p.WithField("error", keyRequired)
		}
		return "", p
	}
	if noHeader {
		return bodyKey, nil
	}
	if err == nil && key != bodyKey {
		err = protocol.KeyInvalid.With("the header and the body carry different keys: send one, or the same")
	}
	return key, err
}
