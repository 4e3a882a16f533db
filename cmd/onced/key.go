package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"github.com/alecthomas/kong"

	"github.com/onced/onced/api"
)

// keyCmd has a command for each call of the Key API. Most send their flags as the JSON body of the
// call, and print the answer.
type keyCmd struct {
	Claim    keyClaimCmd    `cmd:"" help:"Claim a key: the right to run its request. If the key has its answer, this prints the record, with exit status 3: the request has run, or was cancelled or refused."`
	Renew    keyRenewCmd    `cmd:"" help:"Extend the lease of a claim."`
	Complete keyCompleteCmd `cmd:"" help:"Record the response of a claimed key."`
	Release  owned          `cmd:"" help:"Release a claim: nothing was done."`
	Fail     owned          `cmd:"" help:"Report that the outcome of a claim is unknown."`
	Cancel   keyCancelCmd   `cmd:"" help:"Keep the request of a key from running, unless it has begun."`
	Resolve  keyResolveCmd  `cmd:"" help:"Settle a key whose outcome is unknown."`
	Get      keyGetCmd      `cmd:"" help:"Print the record of a key."`
	Find     keyFindCmd     `cmd:"" help:"Print the records of a key in all namespaces. An operation, or a hash from the log, works too."`
	List     keyListCmd     `cmd:"" help:"Print a page of keys."`
	Forget   keyForgetCmd   `cmd:"" help:"Remove the record of a key."`
}

// oneKey has the flags of commands for a single key.
type oneKey struct {
	target
	Key   string `arg:"" optional:"" help:"The idempotency key."`
	Named string `name:"key" placeholder:"KEY" help:"The key, if it begins with a hyphen: --key=-x7."`
}

// Validate checks that the key is given once.
func (k *oneKey) Validate() error {
	if (k.Key == "") == (k.Named == "") {
		return errors.New(`expected "<key>", or --key=KEY if it begins with a hyphen`)
	}
	k.Key, k.Named = cmp.Or(k.Key, k.Named), ""
	return nil
}

// inNamespace has the flag of commands for operators.
type inNamespace struct {
	// An empty namespace is sent, and refused by the node: a shell variable may have been unset.
	Namespace *string `help:"Namespace of the key. Default: the caller's. For keys of a gateway, see its log." placeholder:"NAME"`
}

func (n *inNamespace) query() url.Values {
	query := url.Values{}
	if n.Namespace != nil {
		query.Set("namespace", *n.Namespace)
	}
	return query
}

// namespaceHint says where to look for a key that was not found.
const namespaceHint = "if it is in another namespace, as keys behind a gateway are, name that with --namespace; `onced key find` looks in all"

// hint adds namespaceHint to err if there is no such key in the caller's own namespace.
func (n *inNamespace) hint(err error) error {
	var p *problem
	if n.Namespace == nil && errors.As(err, &p) && p.Type == "urn:onced:key-unknown" {
		return fmt.Errorf("%w: %s", err, namespaceHint)
	}
	return err
}

func (k *oneKey) path(call string) string { return "/v1/keys/" + url.PathEscape(k.Key) + call }

type keyClaimCmd struct {
	oneKey      `json:"-"`
	Fingerprint string  `json:"fingerprint,omitempty" help:"Identifies the request: the same key with another fingerprint is refused."`
	AttemptID   string  `name:"attempt-id" json:"attempt_id,omitempty" help:"Id of this attempt. A second claim with the same id gets the same grant."`
	Lease       *string `json:"lease,omitempty" placeholder:"DURATION" help:"How long the claim lasts unless it is renewed."`
	TTL         *string `name:"ttl" json:"ttl,omitempty" placeholder:"DURATION" help:"How long the finished key is kept."`
	OnLapse     string  `json:"on_lapse,omitempty" enum:",retry,block" default:"" help:"What happens to the next claim if this one expires: retry or block."`
	Same        *string `json:"same,omitempty" placeholder:"HASH" help:"What identifies the purchase: the claim is compared with those of other keys."`
	SameWithin  *string `json:"same_within,omitempty" placeholder:"DURATION" help:"How long after its end a request counts as the same purchase."`
	SameThen    string  `json:"same_then,omitempty" enum:",warn,refuse" default:"" help:"What happens to a duplicate: warn or refuse."`
	AllowSame   string  `json:"allow_same,omitempty" placeholder:"OPERATION" help:"Run a refused request all the same: the operation that the refusal names."`
}

// errCompleted makes the command fail for a completed key, so that a script does not run the
// request again.
var errCompleted = errors.New("the key has its response: the request must not run")

// Run prints the grant. If the key has its response, it prints the record, and returns
// errCompleted. To a claim, the API shows a cancelled key as completed, too.
func (c *keyClaimCmd) Run(s *session) error {
	answer, err := c.showAnswer(s, http.MethodPost, c.path("/claim"), nil, c)
	// Only the record's own state can match: in a response that a client stored, quotes are escaped.
	if bytes.Contains(answer, []byte(`"state":"completed"`)) {
		return errCompleted
	}
	return err
}

// owned has the flags of commands for the owner of a claim. The fence is the number of the claim.
// If the key was claimed again, the node refuses the fence of the older claim.
type owned struct {
	oneKey `json:"-"`
	Fence  uint64 `required:"" json:"fence" help:"Fence of the claim."`
}

// Run is for renew, release and fail. It makes the API call with the same name, and sends the
// command's flags as its body. For renew, these include --lease: kong's Target is the whole
// command, not only owned. Run prints the answer, if there is one.
func (c *owned) Run(s *session, k *kong.Context) error {
	command := k.Selected()
	return c.show(s, http.MethodPost, c.path("/"+command.Name), nil, command.Target.Addr().Interface())
}

type keyRenewCmd struct {
	owned
	Lease *string `json:"lease,omitempty" placeholder:"DURATION" help:"How long the claim lasts from now."`
}

type keyCompleteCmd struct {
	owned
	response
}

// Run prints the completed record.
func (c *keyCompleteCmd) Run(s *session) error {
	response, err := c.toJSON(s)
	if err != nil {
		return err
	}
	return c.show(s, http.MethodPost, c.path("/complete"), nil, object{"fence": c.Fence, "response": response})
}

// keyCancelCmd requires the namespace. In a wrong one the key is free: it would be cancelled there,
// and its request could still run.
type keyCancelCmd struct {
	oneKey    `json:"-"`
	Namespace string  `required:"" json:"-" placeholder:"NAME" help:"Namespace of the key: onced key find prints it, and so does the gateway's log."`
	TTL       *string `name:"ttl" json:"ttl,omitempty" placeholder:"DURATION" help:"How long the key stays cancelled."`
}

// Run prints the cancelled record.
func (c *keyCancelCmd) Run(s *session) error {
	return c.show(s, http.MethodPost, c.path("/cancel"), url.Values{"namespace": {c.Namespace}}, c)
}

type keyResolveCmd struct {
	oneKey
	inNamespace
	response
	Fence *uint64 `help:"Settle the record only if it has this fence."`
	Retry bool    `help:"Let the next claim run the request, instead of recording a response."`
}

// Run prints the completed record, or nothing with --retry.
func (c *keyResolveCmd) Run(s *session) error {
	body := object{}
	if c.Fence != nil {
		body["fence"] = *c.Fence
	}
	switch response, err := c.toJSON(s); {
	case c.Retry && (c.Status != 0 || len(c.Header) > 0 || c.Body != ""):
		return errors.New("--retry and a response exclude each other: give one")
	case c.Retry:
		body["retry"] = true
	case c.Status == 0:
		return fmt.Errorf("%w, or --retry", err)
	case err != nil:
		return err
	default:
		body["response"] = response
	}
	return c.hint(c.show(s, http.MethodPost, c.path("/resolve"), c.query(), body))
}

type keyGetCmd struct {
	oneKey
	inNamespace
	Local bool `help:"Read the state of the asked node, which may lag behind."`
}

// Run prints the record.
func (c *keyGetCmd) Run(s *session) error {
	query := c.query()
	if c.Local {
		query.Set("consistency", "local")
	}
	return c.hint(c.show(s, http.MethodGet, c.path(""), query, nil))
}

type keyFindCmd struct {
	oneKey
	After string `help:"Begin after this key: the member next of the previous page."`
}

// Run prints the records of the key.
func (c *keyFindCmd) Run(s *session) error {
	query := url.Values{"all_namespaces": {"true"}, "key": {c.Key}}
	if c.After != "" {
		query.Set("after", c.After)
	}
	answer, err := c.showAnswer(s, http.MethodGet, "/v1/keys", query, nil)
	if err == nil && bytes.Contains(answer, []byte(`"keys":[]`)) {
		fmt.Fprintln(s.stderr, "No namespace has this key: it has expired, or was never used.")
	}
	return err
}

type keyListCmd struct {
	target
	inNamespace
	State   string `enum:",claimed,completed,cancelled,unknown,blocked" default:"" help:"Only keys in this state: claimed, completed, cancelled, unknown, or blocked (unknown, and in need of a decision)."`
	Blocked bool   `help:"Show the blocked keys of all namespaces, as a table."`
	JSON    bool   `name:"json" help:"Print them as JSON, like other keys."`
	Prefix  string `help:"Only keys that begin with this."`
	After   string `help:"Begin after this key: the member next of the previous page."`
	Limit   int    `default:"100" help:"Maximum number of keys: 1 to 1000."`
}

// Run prints one page.
func (c *keyListCmd) Run(s *session) error {
	query := c.query()
	if c.Blocked {
		if c.State != "" && c.State != "blocked" {
			return errors.New("--blocked and --state exclude each other: give one")
		}
		c.State = "blocked"
		if c.Namespace == nil && c.Prefix != "" {
			return errors.New("--prefix selects keys within one namespace: add --namespace, or leave --prefix out")
		}
		if c.Namespace == nil {
			query.Set("all_namespaces", "true")
		}
	}
	query.Set("limit", strconv.Itoa(c.Limit))
	for name, value := range map[string]string{"state": c.State, "prefix": c.Prefix, "after": c.After} {
		if value != "" {
			query.Set(name, value)
		}
	}
	if c.Blocked && !c.JSON {
		return c.showBlocked(s, query)
	}
	answer, err := c.showAnswer(s, http.MethodGet, "/v1/keys", query, nil)
	if c.Namespace == nil && !c.Blocked && c.After == "" && bytes.Contains(answer, []byte(`"keys":[]`)) {
		fmt.Fprintln(s.stderr, "No key was found:", namespaceHint)
	}
	return err
}

type keyForgetCmd struct {
	oneKey
	inNamespace
	Fence *uint64 `help:"Remove the record only if it has this fence."`
	Force bool    `help:"Remove it even if it is claimed."`
}

// Run prints nothing when the record is gone.
func (c *keyForgetCmd) Run(s *session) error {
	query := c.query()
	if c.Fence != nil {
		query.Set("fence", strconv.FormatUint(*c.Fence, 10))
	}
	if c.Force {
		query.Set("force", "true")
	}
	return c.hint(c.call(s.ctx, http.MethodDelete, c.path(""), query, nil, nil))
}

// response has the flags that describe a response, for complete and resolve.
type response struct {
	Status int      `help:"Status of the response: 200 to 599."`
	Header []string `sep:"none" help:"Header of the response, repeatable." placeholder:"NAME:VALUE"`
	Body   string   `help:"Body of the response. @FILE reads it from a file, @- from standard input."`
}

func (r *response) toJSON(s *session) (object, error) {
	if r.Status == 0 {
		return nil, errors.New("the response has no status: give --status")
	}
	out := object{"status": r.Status}
	headers, err := parseHeaders(r.Header)
	if err != nil {
		return nil, err
	}
	if len(headers) > 0 {
		out["headers"] = headers
	}
	body, err := readArgument(r.Body, s.stdin)
	if err != nil {
		return nil, err
	}
	if media, _, _ := mime.ParseMediaType(headers.Get("Content-Type")); media == "application/json" || strings.HasSuffix(media, "+json") {
		if err := json.Unmarshal(body, new(json.RawMessage)); err != nil {
			fmt.Fprintf(s.stderr, "Warning: the body is not JSON, though its Content-Type is %s: %v.\n", media, err)
		}
	}
	switch {
	case !utf8.Valid(body):
		out["body_base64"] = body
	case len(body) > 0:
		out["body"] = string(body)
	}
	return out, nil
}

// parseHeaders parses the values of --header.
func parseHeaders(lines []string) (http.Header, error) {
	headers := http.Header{}
	for _, line := range lines {
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return nil, fmt.Errorf("--header %q is not NAME:VALUE", line)
		}
		headers.Add(name, strings.TrimSpace(value))
	}
	return headers, nil
}

// readArgument returns text, or the content of FILE if it is @FILE. @- is standard input.
func readArgument(text string, stdin io.Reader) (body []byte, err error) {
	switch name, file := strings.CutPrefix(text, "@"); {
	case !file:
		return []byte(text), nil
	case name == "-":
		body, err = io.ReadAll(stdin)
	default:
		body, err = os.ReadFile(name)
	}
	if err != nil {
		return nil, fmt.Errorf("read body: %w", err)
	}
	return body, nil
}

// object is a JSON object.
type object map[string]any

// showBlocked prints a page of blocked keys.
func (c *keyListCmd) showBlocked(s *session, query url.Values) error {
	var page struct {
		Keys []api.Record `json:"keys"`
		Next string       `json:"next"`
	}
	if err := c.call(s.ctx, http.MethodGet, "/v1/keys", query, nil, &page); err != nil {
		return err
	}
	if len(page.Keys) == 0 {
		_, err := fmt.Fprintln(s.stdout, "No key needs a decision.")
		return err
	}
	// The clock of this host may be wrong, and a request seem older than it is. So take the time of
	// the cluster, if the token may read it: that of a client may not.
	now := time.Now()
	if _, status, err := c.status(s.ctx, "/v1/cluster"); err == nil {
		now = status.ClusterTime.Time()
	}
	if err := printBlocked(s.stdout, page.Keys, now); err != nil {
		return err
	}
	if page.Next != "" {
		fmt.Fprintf(s.stdout, "There are more: add --after=%s\n", shellQuoted(page.Next))
	}
	return nil
}

// printBlocked prints a table that usually fits into 100 columns. The line below each row has the
// arguments of `onced key resolve` for that key.
func printBlocked(w io.Writer, keys []api.Record, now time.Time) error {
	var rows strings.Builder
	table := tabwriter.NewWriter(&rows, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "HASH\tAGE\tATTEMPT\tNODE\tROUTE\tREQUEST")
	for _, k := range keys {
		request := strings.TrimSpace(k.Method + " " + k.Path)
		fmt.Fprintf(table, "%s\t%s\t%d\t%s\t%s\t%s\n", k.Hash, age(now.Sub(k.CreatedAt.Time())), k.Attempt,
			shorten(cmp.Or(k.Node, "-"), 12), shorten(cmp.Or(k.Route, "-"), 24), shorten(cmp.Or(request, "-"), 32))
	}
	if err := table.Flush(); err != nil {
		return err
	}
	lines := strings.SplitAfter(rows.String(), "\n")
	for i, k := range keys {
		key := shellQuoted(k.Key)
		if strings.HasPrefix(k.Key, "-") { // it would look like a flag
			key = "--key=" + key
		}
		lines[i+1] += fmt.Sprintf("  %s --namespace=%s\n", key, shellQuoted(k.Namespace))
	}
	_, err := io.WriteString(w, strings.Join(lines, ""))
	return err
}

// age returns a duration in the largest unit of which it has at least two: 90m, or 3h.
func age(d time.Duration) string {
	switch {
	case d >= 48*time.Hour:
		return fmt.Sprintf("%dd", d/(24*time.Hour))
	case d >= 2*time.Hour:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%dm", d/time.Minute)
	}
	return fmt.Sprintf("%ds", max(0, d/time.Second))
}

// shorten shortens s to at most most characters. It cuts the middle, since paths differ at their
// ends.
func shorten(s string, most int) string {
	r := []rune(s)
	if len(r) <= most {
		return s
	}
	head := (most - 1) / 3
	return string(r[:head]) + "…" + string(r[len(r)-(most-1-head):])
}
