package gateway

import (
	"encoding/base64"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/rules"
)

// By default a key belongs to a hash of Authorization (namespace.go). So a retry with a renewed token
// looks new, and would run again. If the token is a JWT, the gateway sends its subject (sub) with the
// claim, and the cluster refuses such a retry (fsm/subject.go). It must not replay the answer: the
// gateway does not check the signature, so anybody can name any subject.

// refusesRenewedTokens reports whether the route refuses a retry that comes with another JWT.
func (rt *route) refusesRenewedTokens() bool {
	return rt.Key != KeyOff && rt.RenewedToken != "run" && slices.ContainsFunc(rt.namespace, source.isAuthorization)
}

// subjectOf returns the subject of a request, or nil if it has no JWT with one. list names what makes the
// namespace, such as Authorization and a tenant header. values[i] is the request's value of list[i].
// The id hashes the service and these values, but of the JWT only iss and sub, which a renewal keeps.
func (g *Gateway) subjectOf(list sources, values []string) *fsm.Subject {
	claims, ok := readJWT(values[slices.IndexFunc(list, source.isAuthorization)])
	if !ok {
		return nil
	}
	d := rules.NewDigest().Add([]byte(g.cfg.Service)).Add([]byte(textOf(claims.Issuer))).Add([]byte(textOf(claims.Subject)))
	for i, s := range list {
		if !s.isAuthorization() && values[i] != "" {
			d.Add([]byte(s.String())).Add([]byte(s.normalized(values[i])))
		}
	}
	expiresAt, err := strconv.ParseFloat(string(claims.ExpiresAt), 64) // used by counts in fsm/subject.go
	return &fsm.Subject{Id: d.Sum(nil)[:fsm.SubjectSize], Expired: err == nil && expiresAt*1000 <= float64(time.Now().UnixMilli())}
}

// jwtClaims are the fields of a JWT that the gateway reads (RFC 7519, section 4.1).
type jwtClaims struct {
	Issuer    jsontext.Value `json:"iss"`
	Subject   jsontext.Value `json:"sub"`
	ExpiresAt jsontext.Value `json:"exp"`
}

// readJWT returns the claims of the access token in an Authorization. It returns false unless that
// is a JWT with a subject. It accepts what a lenient service may accept, such as padding.
func readJWT(authorization string) (claims jwtClaims, ok bool) {
	scheme, token, _ := strings.Cut(authorization, " ")
	parts := strings.SplitN(token, ".", 4) // header, payload and signature
	if !strings.EqualFold(scheme, "Bearer") && !strings.EqualFold(scheme, "DPoP") || len(parts) != 3 {
		return claims, false
	}
	payload, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(parts[1], "="))
	if err == nil {
		err = json.Unmarshal(payload, &claims, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	}
	return claims, err == nil && textOf(claims.Subject) != ""
}

// textOf returns the text of a JSON string, or the digits of a number. It is "" for any other value.
func textOf(value jsontext.Value) string {
	switch value.Kind() {
	case '"':
		if text, err := jsontext.AppendUnquote(nil, value); err == nil {
			return string(text)
		}
		return string(value) // unquoting would make different invalid texts equal
	case '0': // any number
		return string(value)
	}
	return ""
}
