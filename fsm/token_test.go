package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"testing"

	"pgregory.net/rapid"
)

// secretOf returns a text for a token with that id.
func secretOf(id string, n int) string { return TokenText(id, fmt.Sprint("secret", n)) }

func createToken(id, name string, changes ...change) *Command {
	return tokenCommand(Kind_CREATE_TOKEN, id, append([]change{func(c *Command) {
		c.Token.Name, c.Token.Role, c.Token.Namespace = name, Role_CLIENT, name
		c.Token.Secrets = []*Secret{{Digest: SecretDigest(secretOf(id, 1))}}
	}}, changes...)...)
}

func rotateToken(id string, secret int, overlap int64) *Command {
	return tokenCommand(Kind_ROTATE_TOKEN, id, ttl(overlap), func(c *Command) {
		c.Token.Secrets = []*Secret{{Digest: SecretDigest(secretOf(id, secret))}}
	})
}

func revokeToken(id string) *Command { return tokenCommand(Kind_REVOKE_TOKEN, id) }

func tokenCommand(kind Kind, id string, changes ...change) *Command {
	c := &Command{Kind: kind, RequestId: requestID(id), Token: &Token{Id: id}}
	for _, change := range changes {
		change(c)
	}
	return c
}

// holders returns for each of the secrets 1 to 3 the name of its token, or "" if it does not work.
func (r *rig) holders(id string) (names [3]string) {
	for i := range names {
		names[i] = r.Authenticate(secretOf(id, i+1), r.now).GetName()
	}
	return names
}

func TestATokenWorksUntilItExpiresOrIsRevoked(t *testing.T) {
	r := newRig(t)
	wants := func(at int64, want ...string) {
		t.Helper()
		r.at(at)
		if got := r.holders("a"); got != [3]string(append(want, "", "", "")[:3]) {
			t.Errorf("at %d the secrets are those of %q, want %q", at, got, want)
		}
	}
	steps := func(steps ...step) {
		t.Helper()
		for _, s := range steps {
			if got := brief(r.at(s.at).do(s.c)); got != s.want {
				t.Errorf("%v at %d: %s, want %s", s.c.Kind, s.at, got, s.want)
			}
		}
	}
	steps(
		step{0, createToken("a", "shop", ttl(5000)), "OK"},
		step{0, createToken("a", "shop", ttl(5000)), "OK"}, // a resend
		step{0, createToken("b", "shop"), "REFUSED there is a token of this name: rotate it, or choose another name"},
		step{0, createToken("b", "bank"), "OK"},
	)
	wants(0, "shop")
	// The second one is a resend, and does not extend the overlap.
	steps(step{10, rotateToken("a", 2, 100), "OK"}, step{50, rotateToken("a", 2, 100), "OK"})
	wants(109, "shop", "shop")
	wants(110, "", "shop")
	r.reopen()
	wants(110, "", "shop")
	steps(step{120, rotateToken("a", 3, 0), "OK"})
	wants(120, "", "", "shop")
	wants(4999, "", "", "shop")
	wants(5000)
	steps(
		step{5000, rotateToken("a", 1, 0), "REFUSED the token has expired: revoke it, and create another"},
		step{5000, revokeToken("a"), "OK"}, step{5000, revokeToken("a"), "OK"},
		step{5000, rotateToken("a", 1, 0), "NOT_FOUND"},
		step{5000, createToken("c", "shop"), "OK"},
	)
	if all := r.Tokens(); len(all) != 2 || all[0].Name != "bank" || all[1].Id != "c" {
		t.Errorf("the tokens are %v", all)
	}
	for _, text := range []string{"", "onced_", "onced_c", "onced_c_", "onced_b_secret2", "c_secret1", secretOf("c", 1) + "x"} {
		if got := r.Authenticate(text, r.now); got != nil {
			t.Errorf("%q is taken for a secret of %s", text, got.Name)
		}
	}
	steps(step{5000, revokeToken("c"), "OK"}, step{5000, revokeToken("b"), "OK"})
	if value, err := r.store.Get(tokensKey); value != nil || err != nil {
		t.Errorf("without tokens there is %q, %v", value, err)
	}
}

func TestSecretsOfATokenAreBounded(t *testing.T) {
	r := newRig(t)
	r.do(createToken("a", "shop"))
	for n := range maxSecrets - 1 {
		if o := r.do(rotateToken("a", n+2, 1000)); o.Code != Code_OK {
			t.Fatalf("rotation %d: %s", n+1, brief(o))
		}
	}
	if o := r.do(rotateToken("a", 99, 1000)); o.Code != Code_REFUSED {
		t.Errorf("one more: %s", brief(o))
	}
	if o := r.do(rotateToken("a", 99, 0)); o.Code != Code_OK || len(r.Tokens()[0].Secrets) != 1 {
		t.Errorf("one without an overlap: %s", brief(o))
	}
}

func TestInvalidTokensAreRefused(t *testing.T) {
	token := func(f func(*Token)) *Command {
		return createToken("a", "shop", func(c *Command) { f(c.Token) })
	}
	for name, c := range map[string]*Command{
		"no token":                 {Kind: Kind_REVOKE_TOKEN},
		"an id with an underscore": revokeToken("a_b"),
		"no name":                  token(func(x *Token) { x.Name = "" }),
		"a space in the name":      token(func(x *Token) { x.Name = "a b" }),
		"no namespace":             token(func(x *Token) { x.Namespace = "" }),
		"no role":                  token(func(x *Token) { x.Role = Role_ROLE_NONE }),
		"no secret":                token(func(x *Token) { x.Secrets = nil }),
		"a short digest":           token(func(x *Token) { x.Secrets[0].Digest = []byte("x") }),
		"a negative life":          createToken("a", "shop", ttl(-1)),
		"a life over 100 years":    createToken("a", "shop", ttl(maxTokenTTL+1)),
	} {
		refuses(t, name, c)
	}
	_, err := CheckCommand(encode(t, token(func(x *Token) { x.Role = Role_GATEWAY + 1 })))
	if !errors.Is(err, ErrUndecodable) {
		t.Errorf("a role of a later release: %v", err)
	}
}

// modelTokens is a second implementation of tokens: the name by id, and until when each secret is
// valid.
type modelTokens map[string]*modelToken

type modelToken struct {
	name    string
	secrets map[string]int64
}

func (m modelTokens) do(now int64, c *Command) string {
	x := m[c.Token.Id]
	if c.Kind == Kind_REVOKE_TOKEN {
		delete(m, c.Token.Id)
		return "OK"
	}
	digest := string(c.Token.Secrets[0].Digest)
	if c.Kind == Kind_CREATE_TOKEN && x == nil {
		for _, other := range m {
			if other.name == c.Token.Name {
				return "REFUSED there is a token of this name: rotate it, or choose another name"
			}
		}
		m[c.Token.Id] = &modelToken{c.Token.Name, map[string]int64{digest: maxTime}}
	}
	if c.Kind == Kind_CREATE_TOKEN {
		return "OK"
	}
	if x == nil {
		return "NOT_FOUND"
	}
	if _, again := x.secrets[digest]; !again {
		for s, until := range x.secrets {
			if x.secrets[s] = min(until, now+c.Ttl); x.secrets[s] <= now {
				delete(x.secrets, s)
			}
		}
		x.secrets[digest] = maxTime
	}
	return "OK"
}

// agree compares the model with the machine.
func (m modelTokens) agree(t *rapid.T, r *rig) {
	if got := r.Tokens(); len(got) != len(m) {
		t.Fatalf("there are %d tokens, want %d", len(got), len(m))
	}
	for _, token := range r.Tokens() {
		want := m[token.Id]
		if want == nil || want.name != token.Name || len(want.secrets) != len(token.Secrets) {
			t.Fatalf("the token %v should be %v", token, want)
		}
		for _, s := range token.Secrets {
			if until := cmp.Or(s.ExpiresAt, maxTime); want.secrets[string(s.Digest)] != until {
				t.Fatalf("a secret of %s works until %d, want %v", token.Name, until, want)
			}
		}
	}
}

func drawToken(t *rapid.T, n int) (c *Command) {
	id := rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "id")
	switch rapid.IntRange(0, 3).Draw(t, "change") {
	case 0:
		c = revokeToken(id)
	case 1:
		c = createToken(id, rapid.SampledFrom([]string{"shop", "bank"}).Draw(t, "name"))
	default:
		c = rotateToken(id, n, rapid.SampledFrom([]int64{0, 500, 1000}).Draw(t, "overlap"))
	}
	c.RequestId = requestID(fmt.Sprintf("%03d", n))
	return c
}

func forService(name string) change {
	return func(c *Command) { c.Token.Role, c.Token.Service = Role_GATEWAY, name }
}

func TestATokenOfAServiceReachesOnlyItsNamespaces(t *testing.T) {
	r := newCallerRig(t)
	r.expect(createToken("a", "pay", forService("a/b")), Code_REFUSED)
	r.expect(createToken("a", "pay", forService("pay"), func(c *Command) { c.Token.Role = Role_CLIENT }), Code_REFUSED)
	r.expect(createToken("a", "pay", forService("pay")), Code_OK)
	r.expect(rotateToken("a", 2, 0), Code_OK)
	for namespace, want := range map[string]bool{"pay/default": true, "pay/a/b": true, "pay": false, "payments/default": false, "default": false, "a/pay/b": false} {
		if got := r.Tokens()[0].Reaches(namespace); got != want {
			t.Errorf("%s: %v", namespace, got)
		}
	}
	// The id of another service's subject neither shows nor occupies its key.
	r.expect(claim("A", token(1), namespace("mail/token1")), Code_GRANTED)
	r.expect(claim("B", token(1), namespace("pay/token1")), Code_GRANTED)
	r.expect(claim("C", token(2), namespace("pay/token2")), Code_CREDENTIAL_CHANGED)
}
