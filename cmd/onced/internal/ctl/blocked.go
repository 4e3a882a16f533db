package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/input"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/shell"
)

// This file has `onced key list --blocked` and `onced key resolve-many`.

// blockedPage is a response of GET /v1/keys?state=blocked.
type blockedPage struct {
	Keys  []api.Record `json:"keys"`
	Next  string       `json:"next"`
	Total int          `json:"total"` // 0 for one namespace
}

// clusterNow returns cluster time. By this host's clock, a request might seem older than it is.
func (t *target) clusterNow(ctx context.Context) (time.Time, error) {
	_, status, err := t.status(ctx)
	return status.ClusterTime.Time(), err
}

func (c *keyListCmd) showBlocked(s *console.Session, query url.Values) error {
	var page blockedPage
	if err := c.call(s.Ctx, http.MethodGet, "/v1/keys", query, nil, &page); err != nil {
		return err
	}
	if len(page.Keys) == 0 {
		return s.Printf("No keys are blocked.\n")
	}
	now, err := c.clusterNow(s.Ctx)
	if err != nil { // a client's token is not allowed to read cluster time
		now = time.Now()
	}
	if err := printBlocked(s.Stdout, page.Keys, now); err != nil {
		return err
	}
	if page.Total > len(page.Keys) {
		fmt.Fprintf(s.Stdout, "Showing %d of %d blocked keys. onced key resolve-many resolves them in bulk, oldest first.\n", len(page.Keys), page.Total)
	}
	if page.Next != "" {
		fmt.Fprintf(s.Stdout, "For the next page, add --after=%s\n", shell.Quoted(page.Next))
	}
	return nil
}

type keyResolveManyCmd struct {
	target
	decision
	OlderThan time.Duration `required:"" placeholder:"DURATION" help:"Select only keys whose request started longer ago than this. Use a value above the longest time that your service can spend on a request."`
	Only      string        `nonempty:"" placeholder:"FILE" help:"Select only the keys listed in this file, with exactly one operation ID, key hash or key per line. Use - for standard input."`
	Route     string        `nonempty:"" placeholder:"PATH" help:"Select only the keys of this gateway route."`
	Service   string        `nonempty:"" placeholder:"NAME" help:"Select only the keys of gateways that have this service name."`
	Limit     *int          `placeholder:"N" help:"Select only the oldest N keys."`
	Yes       bool          `help:"Apply the resolution. Without this flag, the command is a dry run that lists the selected keys."`
}

func (*keyResolveManyCmd) Help() string {
	return "The same resolution is applied to every selected key. With --retry, a request that already took effect runs again, and the card is charged twice. Check with your service or payment provider first, and select the keys with --only.\n\n" + ledgerWarning
}

// Run lists the chosen keys, or settles them. The oldest come first, as they expire first.
func (c *keyResolveManyCmd) Run(s *console.Session) error {
	switch {
	case c.OlderThan < 0:
		return fmt.Errorf("--older-than %v: use 0s or more", c.OlderThan)
	case c.Limit != nil && *c.Limit < 1:
		return fmt.Errorf("--limit %d: use at least 1", *c.Limit)
	case c.Only == "-" && c.Body == "@-":
		return errors.New("--only and --body cannot both read standard input: use a file for one of them")
	}
	body, err := c.toBody(s)
	if err != nil {
		return err
	}
	now, err := c.clusterNow(s.Ctx)
	if err != nil {
		return err
	}
	keys, err := c.choose(s, now)
	if slices.ContainsFunc(keys, func(k api.Record) bool { return k.OutcomeCheck }) {
		fmt.Fprintln(s.Stderr, "Warning:", ledgerWarning)
	}
	switch {
	case err != nil:
		return err
	case len(keys) == 0:
		return s.Printf("No blocked keys match.\n")
	case c.Yes:
		return c.resolve(s, keys, body)
	}
	if err := printBlocked(s.Stdout, keys, now); err != nil {
		return err
	}
	return s.Printf("Nothing was changed. To resolve these keys (%d), add --yes.\n", len(keys))
}

// choose returns the blocked keys that the flags select, the oldest first.
func (c *keyResolveManyCmd) choose(s *console.Session, now time.Time) (keys []api.Record, err error) {
	query := url.Values{"state": {"blocked"}, "all_namespaces": {"true"}, "limit": {strconv.Itoa(limits.MaxPage)}}
	for more := true; more; {
		var page blockedPage
		if err := c.call(s.Ctx, http.MethodGet, "/v1/keys", query, nil, &page); err != nil {
			return nil, err
		}
		keys, more = append(keys, page.Keys...), page.Next != ""
		query.Set("after", page.Next)
	}
	keys = slices.DeleteFunc(keys, func(k api.Record) bool {
		otherRoute := c.Route != "" && k.Route != c.Route
		otherService := c.Service != "" && !strings.HasPrefix(k.Namespace, c.Service+"/")
		return otherRoute || otherService
	})
	if c.Only != "" {
		if keys, err = namedIn(s, c.Only, keys); err != nil {
			return nil, fmt.Errorf("--only: %w. Nothing was changed", err)
		}
	}
	keys = slices.DeleteFunc(keys, func(k api.Record) bool {
		if k.Attempt > 1 { // a record does not say when a later attempt began
			fmt.Fprintf(s.Stderr, "Warning: skipping %s because its attempt %d may still be running: resolve it with onced key resolve.\n", k.Hash, k.Attempt)
			return true
		}
		old := now.Sub(k.CreatedAt.Time())
		if old < c.OlderThan && c.Only != "" { // without --only, leaving out young keys is what was asked for
			fmt.Fprintf(s.Stderr, "Warning: skipping %s because it is only %s old, so its request may still be running: look it up again later.\n", k.Hash, status.Age(old))
		}
		return old < c.OlderThan
	})
	slices.SortStableFunc(keys, func(a, b api.Record) int { return cmp.Compare(a.CreatedAt, b.CreatedAt) })
	if c.Limit != nil {
		keys = keys[:min(len(keys), *c.Limit)]
	}
	return keys, nil
}

// resolve settles keys one after another. It leaves out those that have changed since they were
// listed, and stops at any other error.
func (c *keyResolveManyCmd) resolve(s *console.Session, keys []api.Record, body object) error {
	settled := 0
	for _, k := range keys {
		body["fence"] = k.Fence // the number of the listed claim: the node refuses it if there is a later one
		err := c.call(s.Ctx, http.MethodPost, "/v1/keys/"+url.PathEscape(k.Key)+"/resolve", url.Values{"namespace": {k.Namespace}}, body, nil)
		switch p, refused := errors.AsType[*problem](err); {
		case err == nil:
			settled++
			fmt.Fprintf(s.Stdout, "%s  %s\n", k.Hash, keyArguments(k))
		case refused && (p.Status == http.StatusConflict || p.Status == http.StatusNotFound):
			fmt.Fprintf(s.Stderr, "Warning: skipping %s because it changed after it was listed: %v.\n", k.Hash, err)
		default:
			return fmt.Errorf("%d of %d keys were resolved, and the result for %s is unknown: %w", settled, len(keys), k.Hash, err)
		}
	}
	return s.Printf("%d of %d keys were resolved.\n", settled, len(keys))
}

// keyArguments returns the arguments of `onced key resolve` that name k.
func keyArguments(k api.Record) string {
	key := shell.Quoted(k.Key)
	if strings.HasPrefix(k.Key, "-") { // it would look like a flag
		key = "--key=" + key
	}
	return key + " --namespace=" + shell.Quoted(k.Namespace)
}

// printBlocked prints a table that usually fits into 100 columns. The line below each row has the
// arguments of `onced key resolve` for that key.
func printBlocked(w io.Writer, keys []api.Record, now time.Time) error {
	var rows strings.Builder
	table := console.NewTable(&rows, "HASH\tAGE\tATTEMPT\tNODE\tROUTE\tREQUEST")
	for _, k := range keys {
		request := strings.TrimSpace(k.Method + " " + k.Path)
		fmt.Fprintf(table, "%s\t%s\t%d\t%s\t%s\t%s\n", k.Hash, status.Age(now.Sub(k.CreatedAt.Time())), k.Attempt,
			shorten(cmp.Or(console.Cell(k.Node), "-"), 12), shorten(cmp.Or(console.Cell(k.Route), "-"), 24), shorten(cmp.Or(console.Cell(request), "-"), 32))
	}
	if err := table.Flush(); err != nil {
		return err
	}
	lines := strings.SplitAfter(rows.String(), "\n")
	for i, k := range keys {
		lines[i+1] += "  " + keyArguments(k) + "\n"
	}
	_, err := io.WriteString(w, strings.Join(lines, ""))
	return err
}

// shorten cuts s to limit characters. It cuts out the middle, since paths differ at their ends.
func shorten(s string, limit int) string {
	r := []rune(s)
	if len(r) <= limit {
		return s
	}
	head := (limit - 1) / 3
	return string(r[:head]) + "…" + string(r[len(r)-(limit-1-head):])
}

// The code below reads the list of `onced key resolve-many --only`. A key that is freed by mistake charges a
// card twice, so nothing is guessed:
//
//	order-1                  names a key
//	# order-2 was charged    a comment: # and a space
//	#1003                    names a key, too: some shops number their orders so
//	order-2 order-3          names two keys, if both are blocked
//	order-4 was charged      an error: "was" is no blocked key
//	order-5,charged          an error if order-5 is blocked, unless the whole line is a blocked key

// maxOnlyMiB is enough for a million UUIDs.
const maxOnlyMiB = 64

// namedIn returns those of keys that the file names, by key, hash or operation. A name that fits several
// is an error: two callers may have used one key, and only one of them been charged.
func namedIn(s *console.Session, file string, keys []api.Record) (named []api.Record, err error) {
	text, err := readText(s, file)
	if err != nil {
		return nil, err
	}
	byName := map[string][]int{} // indexes into keys
	for i, k := range keys {
		for _, name := range []string{k.Key, k.Hash, fsm.Key{Namespace: k.Namespace, Key: k.Key}.Operation()} {
			byName[name] = append(byName[name], i)
		}
	}
	isName := func(text string) bool { return len(byName[text]) > 0 }
	isSeparator := func(r rune) bool { return strings.ContainsRune(`,;|"'[]`, r) } // of CSV and JSON
	taken, number := map[int]bool{}, 0
	for line := range strings.Lines(text) {
		number++
		names := strings.Fields(line)
		if len(names) == 0 || names[0] == "#" {
			continue
		}
		if slices.ContainsFunc(names, func(name string) bool { return !isName(name) }) {
			names = []string{strings.TrimSpace(line)}
		}
		for _, name := range names {
			switch fits := byName[name]; {
			case len(fits) > 1:
				return nil, fmt.Errorf("line %d: %s matches %d keys: use the operation ID to select one", number, name, len(fits))
			case len(fits) == 1:
				if !taken[fits[0]] {
					named, taken[fits[0]] = append(named, keys[fits[0]]), true
				}
			case protocol.CheckKey(name) != nil, slices.ContainsFunc(strings.FieldsFunc(name, isSeparator), isName):
				return nil, fmt.Errorf("line %d: %+.80q is not a single key: write one key, key hash or operation ID per line, without quotes or other columns, and begin a comment with \"# \"", number, name)
			default:
				fmt.Fprintf(s.Stderr, "Warning: %s matches no blocked key.\n", name)
			}
		}
	}
	return named, nil
}

// readText reads a file as input.Text, and turns all its line breaks into \n.
func readText(s *console.Session, file string) (string, error) {
	raw, err := readInput(file, s.Stdin, maxOnlyMiB)
	if err != nil {
		return "", err
	}
	if raw, err = input.Text(raw); err != nil {
		return "", err
	}
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(raw)), nil
}
