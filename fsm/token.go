package fsm

import (
	"crypto/sha256"
	"crypto/subtle"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/onced/onced/internal/limits"
)

// Callers of the API authenticate with tokens. A token has an id, a name, a role, and a secret, of
// which only the digest is stored. Rotation adds a new secret. The old one stays valid for a while,
// the overlap, so that callers can switch to the new one without being refused.

const (
	// maxTokens is how many tokens there may be. They are stored as one value, so each change
	// writes all of them.
	maxTokens = 10_000
	// maxSecrets is how many secrets of a token may be valid at once.
	maxSecrets = 8
)

// TokenPrefix is the beginning of what the holder of a token sends: onced_ID_SECRET.
const TokenPrefix = "onced_"

// TokenText returns what the holder of a token sends.
func TokenText(id, secret string) string { return TokenPrefix + id + "_" + secret }

// SecretDigest returns what is stored instead of a token's text.
func SecretDigest(text string) []byte {
	sum := sha256.Sum256([]byte(text))
	return sum[:]
}

// tokenSet has all tokens, in the order of their names and by their ids. It is replaced, never
// changed.
type tokenSet struct {
	all  []*Token
	byID map[string]*Token
}

func newTokenSet(all []*Token) *tokenSet {
	s := &tokenSet{all, make(map[string]*Token, len(all))}
	for _, token := range all {
		s.byID[token.Id] = token
	}
	return s
}

// Tokens returns all tokens in the order of their names. They must not be changed.
func (m *Machine) Tokens() []*Token { return m.tokens.Load().all }

// Authenticate returns the token that text belongs to, or nil if there is none or it has expired at
// now.
func (m *Machine) Authenticate(text string, now int64) *Token {
	rest, ok := strings.CutPrefix(text, TokenPrefix)
	id, _, _ := strings.Cut(rest, "_")
	token := m.tokens.Load().byID[id]
	if !ok || token == nil || expired(token.ExpiresAt, now) {
		return nil
	}
	digest := SecretDigest(text)
	for _, s := range token.Secrets {
		if subtle.ConstantTimeCompare(digest, s.Digest) == 1 && !expired(s.ExpiresAt, now) {
			return token
		}
	}
	return nil
}

// Reaches reports whether a gateway with this token may use a namespace. A token for the service
// "payments" reaches those that begin with "payments/". A token without a service reaches all.
func (x *Token) Reaches(namespace string) bool {
	return x.Service == "" || strings.HasPrefix(namespace, x.Service+"/")
}

func expired(at, now int64) bool { return at != 0 && at <= now }

// createToken adds the token of c, which expires after c.Ttl, or never if that is 0. If the token
// exists, the command was sent twice. applyOnce keeps a late copy from reviving a revoked token.
func (t *transaction) createToken(c *Command) *Outcome {
	if t.tokens.byID[c.Token.Id] != nil {
		return done()
	}
	place, taken := slices.BinarySearchFunc(t.tokens.all, c.Token.Name, func(x *Token, name string) int { return strings.Compare(x.Name, name) })
	switch {
	case taken:
		return refused("there is a token of this name: rotate it, or choose another name")
	case len(t.tokens.all) == maxTokens:
		return refused("there are 10000 tokens: revoke some")
	}
	token := &Token{
		Id: c.Token.Id, Name: c.Token.Name, Role: c.Token.Role, Namespace: c.Token.Namespace, Service: c.Token.Service,
		CreatedAt: t.meta.Time, Secrets: []*Secret{{Digest: c.Token.Secrets[0].Digest}},
	}
	if c.Ttl != 0 {
		token.ExpiresAt = t.meta.Time + c.Ttl
	}
	return t.setTokens(slices.Insert(slices.Clone(t.tokens.all), place, token))
}

// rotateToken gives a token a new secret. The old ones expire after c.Ttl at the latest, and at once
// if that is 0.
func (t *transaction) rotateToken(c *Command) *Outcome {
	place := t.tokenIndex(c)
	if place < 0 {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	was, digest, until := t.tokens.all[place], c.Token.Secrets[0].Digest, t.meta.Time+c.Ttl
	if expired(was.ExpiresAt, t.meta.Time) {
		return refused("the token has expired: revoke it, and create another")
	}
	secrets := []*Secret{{Digest: digest}}
	for _, s := range was.Secrets {
		if string(s.Digest) == string(digest) { // the command was sent again
			return done()
		}
		if s.ExpiresAt == 0 || s.ExpiresAt > until {
			s = &Secret{Digest: s.Digest, ExpiresAt: until}
		}
		if !expired(s.ExpiresAt, t.meta.Time) {
			secrets = append(secrets, s)
		}
	}
	if len(secrets) > maxSecrets {
		return refused("8 secrets of the token work already: wait until an overlap is over, or rotate it with a shorter one")
	}
	all := slices.Clone(t.tokens.all)
	all[place] = proto.CloneOf(was)
	all[place].Secrets = secrets
	return t.setTokens(all)
}

// revokeToken removes a token. It is OK if there is none, as c may have been sent before.
func (t *transaction) revokeToken(c *Command) *Outcome {
	place := t.tokenIndex(c)
	if place < 0 {
		return done()
	}
	return t.setTokens(slices.Delete(slices.Clone(t.tokens.all), place, place+1))
}

// tokenIndex returns the index of the token that c names, or -1.
func (t *transaction) tokenIndex(c *Command) int {
	return slices.IndexFunc(t.tokens.all, func(x *Token) bool { return x.Id == c.Token.Id })
}

func (t *transaction) setTokens(all []*Token) *Outcome {
	t.tokens = newTokenSet(all)
	if len(all) == 0 {
		t.batch.Delete(tokensKey)
	} else {
		t.put(tokensKey, &Tokens{Tokens: all})
	}
	return done()
}

// invalidToken is the part of Command.invalid (validate.go) for commands about tokens.
func (c *Command) invalidToken() string {
	token := c.Token
	switch {
	case token == nil || !isTokenID(token.Id):
		return "the token's id is not 1 to 64 letters or digits"
	case c.Kind == Kind_REVOKE_TOKEN:
		return ""
	case len(token.Secrets) != 1 || len(token.Secrets[0].Digest) != digestSize:
		return "the token has not one secret of 32 bytes"
	case c.Ttl < 0 || c.Ttl > maxTokenTTL:
		return "the time is not 0 to 100 years"
	case c.Kind == Kind_ROTATE_TOKEN:
		return ""
	case !limits.IsKey(token.Name):
		return "the token's name is not 1 to 255 bytes of visible ASCII"
	case !limits.IsNamespace(token.Namespace):
		return "the namespace is not 1 to 255 bytes without NUL"
	case token.Role <= Role_ROLE_NONE || token.Role > Role_GATEWAY:
		return "the token has no role"
	case token.Service != "" && (token.Role != Role_GATEWAY || !limits.IsKey(token.Service) || strings.Contains(token.Service, "/")):
		return "the service is not a name without a slash, or the token is not a gateway's"
	}
	return ""
}

func isTokenID(s string) bool { return isResourceID(s) && !strings.ContainsAny(s, "-_") }
