package api

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
)

// This file identifies callers by their tokens, and serves /v1/tokens, where operators manage these.

// A client may use the keys and resources of its namespace. A monitor may read the state of the
// cluster and its metrics. A gateway may claim, settle and read the keys of its service, or of
// all namespaces if its token names none. An operator may do everything.
const (
	Anyone   = fsm.Role_ROLE_NONE
	Client   = fsm.Role_CLIENT
	Operator = fsm.Role_OPERATOR
	Monitor  = fsm.Role_MONITOR
	Gateway  = fsm.Role_GATEWAY
)

// OperatorName is the name of callers that have the cluster file, with the key of the cluster's
// certificate authority.
const OperatorName = "operator"

// credentialPrefix begins every token and every operator's secret. Other values of Authorization
// are meant for a proxy in front of the node, and are ignored.
const credentialPrefix = fsm.TokenPrefix

// identify returns the token of the caller of r. It is the default of Config.Identify. Two kinds of
// callers have no stored token, and get a made-up one with the role Operator: those with the
// operator's secret, and those without a credential, unless Config.Closed is set.
//
// A credential is always checked, even if none is needed. Otherwise a caller with a mistyped token
// would use the namespace "default".
func (s *server) identify(r *http.Request) (*fsm.Token, error) {
	scheme, secret, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	secret = strings.TrimSpace(secret)
	sent := strings.EqualFold(scheme, "Bearer") && strings.HasPrefix(secret, credentialPrefix)
	switch {
	case sent && s.cfg.IsOperator != nil && s.cfg.IsOperator(r.TLS, secret):
		return &fsm.Token{Namespace: protocol.DefaultNamespace, Role: Operator, Name: OperatorName}, nil
	case sent:
		return respond.Authenticate(r.Context(), s.cluster, secret)
	case s.cfg.Closed:
		return nil, protocol.Unauthenticated
	}
	s.met.anonymous.Inc()
	return &fsm.Token{Namespace: protocol.DefaultNamespace, Role: Operator}, nil
}

// confirmOperator checks an operator's token a second time, against everything that the cluster has
// committed, if the request is one that only an operator may make. identify reads this node's own state,
// which may lack a revocation:
//
//	10:00  n3 is stopped, or paused
//	10:01  the token "deploy" is revoked, on n1 and n2
//	10:02  n3 runs again, and gets POST /v1/tokens with that token before it has caught up
//
// The check costs one commit, and needs a quorum. Status and metrics work without it, and so does the
// cluster file, which cannot be revoked.
func (s *server) confirmOperator(x *exchange) error {
	isStored := x.caller.Role == Operator && x.caller.Id != ""
	needsOperator := x.access == Operator || x.query.Has("namespace") || x.query.Has("all_namespaces")
	if !isStored || !needsOperator || x.route == "/v1/cluster/bootstrap" { // before that call there is no quorum to ask
		return nil
	}
	// Read the body first. Otherwise the caller could hold it back, and send it after a revocation.
	body, err := s.readBody(x, s.maxBody(x))
	if err != nil {
		return err
	}
	x.body = body
	if err := s.cluster.ReadBarrier(x.context()); err != nil {
		return fmt.Errorf("check token: %w", err)
	}
	_, err = s.cfg.Identify(x.r)
	return err
}

func (x *exchange) otherService() error {
	return protocol.Forbidden.With(fmt.Sprintf("the token is only for gateways with --service %s", x.caller.Service))
}

func (s *server) createToken(x *exchange) error {
	f := s.readFields(x)
	name, role := f.text("name", ""), f.text("role", "client")
	var service *string // an empty one is refused: a shell variable may have been unset
	if v := f.take("service"); v != nil {
		text, err := asString("service", v)
		f.fail(err)
		service = &text
	}
	hasNamespace := f.sent["namespace"] != nil
	c := &fsm.Command{Kind: fsm.Kind_CREATE_TOKEN, Ttl: f.duration("expires", time.Minute, 10*365*24*time.Hour, 0), Token: &fsm.Token{
		Id: strings.ToLower(rand.Text()[:12]), Name: name, Role: fsm.Role(fsm.Role_value[strings.ToUpper(role)]), Namespace: f.text("namespace", name),
	}}
	err := f.end()
	switch {
	case err != nil:
		return err
	case name == "":
		return wrong("name", "send a name for the token")
	case !limits.IsName(name) || strings.Trim(name, ".") == "" || strings.HasPrefix(name, credentialPrefix): // it is used in paths, logs and command lines
		return wrongValue("name", name, "use 1 to 64 letters, digits, '-', '_' or '.', but not a token itself")
	case name == OperatorName:
		return wrongValue("name", name, "this name is reserved for callers with the cluster file: choose another")
	case c.Token.Role == Anyone || lower(c.Token.Role) != role:
		return wrongValue("role", role, "use client, operator, monitor or gateway")
	case service == nil:
	case c.Token.Role != Gateway:
		return wrong("service", "it applies only to the role gateway: leave it out. A client is limited to its namespace")
	case !limits.IsName(*service):
		return wrongValue("service", *service, "use the --service of the gateway: 1 to 64 letters, digits, '-', '_' or '.'")
	default:
		c.Token.Service = *service
	}
	if !hasNamespace && c.Token.Role == Client {
		return s.missingNamespace(name)
	}
	if err := checkNamespace(c.Token.Namespace); err != nil {
		return err
	}
	x.target = name
	return s.issueSecret(x, http.StatusCreated, c)
}

// missingNamespace refuses a client's token without a namespace. Only the operator knows whether its application has keys already.
func (s *server) missingNamespace(name string) error {
	const maxListed = 20
	inUse := []string{strconv.Quote(protocol.DefaultNamespace)}
	for _, token := range s.cluster.Tokens() {
		if quoted := strconv.Quote(token.Namespace); token.Role == Client && !slices.Contains(inUse, quoted) {
			inUse = append(inUse, quoted)
		}
	}
	if len(inUse) > maxListed {
		inUse = append(inUse[:maxListed], "and others (see `onced token list`)")
	}
	return wrong("namespace", fmt.Sprintf("a client token needs one, because an application's retries run again if its namespace changes. "+
		"For a new application, pass --namespace %s. For one that has run without a token, pass --namespace default. "+
		"To replace a token, pass its namespace, which is its name if it was created without one. In use: %s", name, strings.Join(inUse, ", ")))
}

func (s *server) rotateToken(x *exchange) error {
	f := s.readFields(x)
	c := &fsm.Command{Kind: fsm.Kind_ROTATE_TOKEN, Ttl: f.duration("overlap", 0, 720*time.Hour, 24*time.Hour)}
	if err := f.end(); err != nil {
		return err
	}
	token, err := s.tokenNamed(x.target)
	if err != nil {
		return err
	}
	c.Token = &fsm.Token{Id: token.Id, Name: token.Name}
	return s.issueSecret(x, http.StatusOK, c)
}

func (s *server) revokeToken(x *exchange) error {
	token, err := s.tokenNamed(x.target)
	if err != nil {
		return err
	}
	return x.finish(s.changeToken(x, &fsm.Command{Kind: fsm.Kind_REVOKE_TOKEN, Token: &fsm.Token{Id: token.Id}}))
}

func (s *server) tokenNamed(name string) (*fsm.Token, error) {
	for _, token := range s.cluster.Tokens() {
		if token.Name == name {
			return token, nil
		}
	}
	return nil, protocol.NotFound.With("there is no token of this name")
}

// issueSecret runs c with a new secret for its token, and sends the secret. It is never shown
// again, as only its digest is stored.
func (s *server) issueSecret(x *exchange, status int, c *fsm.Command) error {
	text := fsm.TokenText(c.Token.Id, strings.ToLower(rand.Text()))
	c.Token.Secrets = []*fsm.Secret{{Digest: fsm.SecretDigest(text)}}
	if err := s.changeToken(x, c); err != nil {
		return err
	}
	token, err := s.tokenNamed(c.Token.Name)
	if err != nil { // it was revoked meanwhile
		return err
	}
	view := s.viewOfToken(token)
	view.Text = text
	x.Header().Set("Cache-Control", "no-store")
	return x.sendValue(status, view)
}

// MissedNodesHeader is in the response to a change of a token. It names the nodes that have not confirmed
// the change, such as "n2, n3". Until they catch up, they may still accept a secret that was revoked.
const MissedNodesHeader = "Onced-Missed-Nodes"

func (s *server) changeToken(x *exchange, c *fsm.Command) error {
	o, missed, err := s.cluster.ChangeToken(x.context(), c)
	switch {
	case err != nil:
		return fmt.Errorf("change token: %w", err)
	case o.Code == fsm.Code_NOT_FOUND:
		return protocol.NotFound.With("there is no token of this name")
	case o.Code != fsm.Code_OK:
		return respond.ProblemOfChange(o)
	case len(missed) > 0:
		x.Header().Set(MissedNodesHeader, strings.Join(missed, ", "))
	}
	return nil
}

// Tokens is the response to GET /v1/tokens.
type Tokens struct {
	Tokens []Token `json:"tokens"`
	// UsesSince says since when uses of tokens (LastUsedAt) are known. It is 0 if a node did not report.
	UsesSince stamp `json:"uses_since,omitzero"`
}

func (s *server) listTokens(x *exchange) error {
	uses := s.cluster.ExchangeTokenUses(x.context())
	all := Tokens{[]Token{}, stamp(uses.Since)}
	for _, token := range s.cluster.Tokens() {
		view := s.viewOfToken(token)
		view.LastUsedAt, view.OldSecretUsedAt = stamp(uses.Last[token.Id]), stamp(uses.OldSecretUsed(token))
		all.Tokens = append(all.Tokens, view)
	}
	return x.sendValue(http.StatusOK, all)
}

type Token struct {
	Name      string `json:"name"`
	Role      string `json:"role"`
	Namespace string `json:"namespace"`
	Service   string `json:"service,omitempty"` // limits a gateway's token to the keys of this service
	CreatedAt stamp  `json:"created_at"`
	ExpiresAt stamp  `json:"expires_at,omitzero"`
	// OldSecretUntil is when the last replaced secret expires, or 0 if none is valid any more.
	OldSecretUntil stamp `json:"old_secret_until,omitzero"`
	// OldSecretUsedAt is when a replaced secret was last used, since the last rotation.
	OldSecretUsedAt stamp  `json:"old_secret_used_at,omitzero"`
	LastUsedAt      stamp  `json:"last_used_at,omitzero"`
	Text            string `json:"token,omitempty"` // set only when the secret is created
}

func (s *server) viewOfToken(t *fsm.Token) Token {
	view := Token{Name: t.Name, Role: lower(t.Role), Namespace: t.Namespace, Service: t.Service, CreatedAt: stamp(t.CreatedAt), ExpiresAt: stamp(t.ExpiresAt)}
	for _, secret := range t.Secrets[1:] { // the first one is the newest
		if secret.ExpiresAt > s.cluster.Now() {
			view.OldSecretUntil = max(view.OldSecretUntil, stamp(secret.ExpiresAt))
		}
	}
	return view
}
