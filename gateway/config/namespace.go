package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// These words in Settings.Namespace stand for the id from caller-url, and for the header Authorization.
const CallerNamespace, AuthorizationNamespace = "caller", "authorization"

// LacksScope reports whether a route with these effective settings takes keys, but does not say how they are scoped.
func (s Settings) LacksScope() bool { return s.Key != KeyOff && s.Namespace == "" }

// Sources are the parts of a request that its namespace is made from. Their order does not matter.
type Sources []Source

// Source is a part of a request that its namespace is made from.
type Source struct {
	Kind     string // caller, authorization, header, cookie, host, method, path, query, token or shared
	Name     string // of the header or cookie
	Optional bool   // the request may be without it
}

// String returns the source as it appears in namespaces, such as header:x-account.
func (s Source) String() string {
	if s.Name == "" {
		return s.Kind
	}
	return s.Kind + ":" + strings.ToLower(s.Name)
}

// maxName limits the name of a header or cookie, as it becomes part of the namespace.
const maxName = 128

// parseNamespace parses Settings.Namespace, such as "header:X-Account, optional-cookie:user".
func parseNamespace(setting string) (Sources, error) {
	if setting == "" {
		return nil, nil
	}
	var list Sources
	texts := strings.Split(setting, ",")
	for _, text := range texts {
		rest, optional := strings.CutPrefix(strings.TrimSpace(text), "optional-")
		kind, name, named := strings.Cut(rest, ":")
		one := Source{kind, name, optional}
		valid := false
		switch kind {
		case "authorization", "host", "method", "path", "query", "shared":
			valid = !named
		case "token", CallerNamespace:
			valid = !named && !optional
		case "header", "cookie":
			valid = httpguts.ValidHeaderFieldName(name) && len(name) <= maxName
		}
		switch {
		case !valid:
			return nil, fmt.Errorf("namespace %q: use authorization, caller, header:NAME, cookie:NAME, host, method, path, query, token or shared, and optional- before what a request may lack, except caller and token", text)
		case slices.ContainsFunc(list, func(other Source) bool { return other.String() == one.String() }):
			return nil, fmt.Errorf("namespace %q: %s is listed twice", setting, one)
		case len(texts) > 1 && (kind == "token" || kind == "shared"):
			return nil, fmt.Errorf("namespace %q: %s cannot be combined with other sources: use it alone", setting, kind)
		}
		list = append(list, one)
	}
	slices.SortFunc(list, func(a, b Source) int { return cmp.Compare(a.String(), b.String()) })
	return list, nil
}

// Index returns the place of the first source of this kind, or -1.
func (list Sources) Index(kind string) int {
	return slices.IndexFunc(list, func(s Source) bool { return s.Kind == kind })
}

func (s Source) IsAuthorization() bool {
	return s.Kind == "authorization" || s.Kind == "header" && strings.EqualFold(s.Name, "Authorization")
}

// isToken reports whether the source is a credential that a client may renew: a token or a session.
func (s Source) isToken() bool { return s.IsAuthorization() || s.Kind == "cookie" }

// NamesCaller reports whether the source can tell callers apart.
func (s Source) NamesCaller() bool {
	return slices.Contains([]string{CallerNamespace, "authorization", "header", "cookie", "token"}, s.Kind)
}

// SeparatesSigners reports whether the sources suit callers that sign their requests, and so send no
// Authorization. That takes another required source that names the caller, or "shared", which shares
// keys on purpose.
func (list Sources) SeparatesSigners() bool {
	return slices.ContainsFunc(list, func(s Source) bool {
		return !s.Optional && slices.Contains([]string{CallerNamespace, "header", "cookie", "token", "shared"}, s.Kind)
	})
}

// ByToken reports whether the namespace is that of a token of the cluster, sent as Onced-Token.
func (list Sources) ByToken() bool { return len(list) == 1 && list[0].Kind == "token" }

// Sources returns the setting Namespace, parsed. It is nil if Validate reports an error in it.
func (s Settings) Sources() Sources {
	list, _ := parseNamespace(s.Namespace)
	return list
}

func (list Sources) Has(kind string) bool { return list.Index(kind) >= 0 }

// Stable reports whether a request keeps its namespace, and so its operation, when its token is renewed.
func (list Sources) Stable() bool { return !slices.ContainsFunc(list, Source.isToken) }
