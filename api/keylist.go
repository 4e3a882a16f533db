package api

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
)

// listKeys serves GET /v1/keys: the keys of one namespace. Blocked keys have a list of their own. With
// all_namespaces=true, operators can list all blocked keys, or find one key in all namespaces.
func (s *server) listKeys(x *exchange) error {
	limit, err := x.limit()
	if err != nil {
		return err
	}
	all, err := x.allNamespaces()
	state := x.query.Get("state")
	switch {
	case err != nil:
		return err
	case state == "blocked" && !x.query.Has("key"):
		return s.listBlocked(x, all, limit)
	case all && x.query.Get("key") != "" && !x.query.Has("state"):
		return s.findKey(x, x.query.Get("key"), limit)
	case all:
		return wrong("all_namespaces", "use it with either state=blocked or key, or leave it out")
	case x.query.Has("key"):
		return wrong("key", "use it with all_namespaces=true, or leave it out: GET /v1/keys/{key} returns one key")
	}
	q := fsm.ListQuery{Prefix: x.query.Get("prefix"), After: x.query.Get("after"), Limit: limit}
	q.State = fsm.State(fsm.State_value[strings.ToUpper(state)])                 // ABSENT if there is no such state
	if state != "" && (q.State == fsm.State_ABSENT || lower(q.State) != state) { // only lower case is valid
		return wrongValue("state", state, "use claimed, completed, cancelled, unknown or blocked")
	}
	keys, more, err := s.loadPage(x, heldSize, func() ([]fsm.Held, bool, error) {
		return s.cluster.List(x.namespace, q)
	})
	if err != nil {
		return fmt.Errorf("list keys: %w", err)
	}
	return s.sendKeys(x, keys, more, all)
}

// sendKeys sends a page of keys. If all is true, they are of all namespaces, and the cursor "next"
// includes the namespace.
func (s *server) sendKeys(x *exchange, keys []fsm.Held, more, all bool) error {
	views, last := make([]Record, len(keys)), ""
	for i, k := range keys {
		var err error
		if views[i], err = s.viewWithLater(k); err != nil { // with the keys that repeated its purchase
			return err
		}
		last = k.Key.Key
		if all {
			last = formatCursor(k.Key.Namespace, k.Key.Key)
		}
	}
	page := map[string]any{"keys": views}
	if more && last != "" {
		page["next"] = last
	}
	if all && x.query.Get("state") == "blocked" {
		page["total"] = s.cluster.Meta().GetBlocked()
	}
	// Warn of a recent restore: a request that ran after the backup was taken has no record.
	if at := s.cluster.Meta().RestoredAt(); x.query.Has("key") && at != 0 && s.cluster.Now()-at < limits.MaxTTL.Milliseconds() {
		page["restored_at"] = stamp(at)
	}
	return x.sendValue(http.StatusOK, page)
}

func (x *exchange) limit() (int, error) {
	n, err := asNumber("limit", cmp.Or(x.query.Get("limit"), "100"), 1, limits.MaxPage)
	return int(n), err
}

// allNamespaces returns the value of ?all_namespaces=, which only an operator may set.
func (x *exchange) allNamespaces() (bool, error) {
	all, err := x.flag("all_namespaces")
	switch {
	case !all || err != nil:
		return false, err
	case x.caller.Role != Operator:
		return false, protocol.Forbidden.With("only an operator may list all namespaces: leave the query parameter all_namespaces out")
	case x.query.Has("namespace"):
		return false, wrong("all_namespaces", "leave out namespace, or all_namespaces")
	case x.query.Get("prefix") != "":
		return false, wrong("all_namespaces", "leave out prefix, or all_namespaces")
	}
	return true, nil
}

var operationOrHash = regexp.MustCompile(`^[0-9a-f]{8}([0-9a-f]{24})?$`)

// findKey serves GET /v1/keys?all_namespaces=true&key=…: the records of one key in all namespaces.
// key may also be a hash of the key: its operation id (32 hex digits), or the 8 that logs show.
func (s *server) findKey(x *exchange, key string, limit int) error {
	after, err := parseCursor(x.query.Get("after"))
	if err != nil {
		return err
	}
	var sought fsm.Sought
	sought.Keys, sought.AfterCaller = protocol.StoredForms(key) // gateway and middleware may store it in other forms
	if operationOrHash.MatchString(key) {
		sought.Operation = key
	}
	// Without index files this reads the whole store, so it ends when the client disconnects.
	found, more, err := s.loadPage(x, heldSize, func() ([]fsm.Held, bool, error) {
		return s.cluster.Find(x.r.Context(), sought, after, limit)
	})
	if err != nil {
		return fmt.Errorf("find key: %w", err)
	}
	return s.sendKeys(x, found, more, true) // true: of all namespaces
}

// listBlocked serves GET /v1/keys?state=blocked.
//
// The cluster has one list of them, ordered by namespace and key. For one namespace and prefix,
// listBlocked begins just before the first match, and cuts the page off after the last.
func (s *server) listBlocked(x *exchange, all bool, limit int) error {
	prefix := x.query.Get("prefix")
	after := fsm.Key{Namespace: x.namespace, Key: max(x.query.Get("after"), cursorBefore(prefix))}
	if all {
		var err error
		if after, err = parseCursor(x.query.Get("after")); err != nil {
			return err
		}
	}
	keys, err := s.cluster.Blocked(x.context(), after, limit+1) // one more shows whether a page follows
	if err != nil {
		return fmt.Errorf("list blocked keys: %w", err)
	}
	beyond := func(h fsm.Held) bool { return h.Key.Namespace != x.namespace || !strings.HasPrefix(h.Key.Key, prefix) }
	if i := slices.IndexFunc(keys, beyond); i >= 0 && !all {
		keys = keys[:i]
	}
	return s.sendKeys(x, keys[:min(len(keys), limit)], len(keys) > limit, all)
}

// cursorBefore returns a cursor that sorts just before every key with this prefix: for "ab" it is
// "aa\xff". No key contains the bytes 0 and \xff.
func cursorBefore(prefix string) string {
	if prefix == "" {
		return ""
	}
	last := len(prefix) - 1
	return prefix[:last] + string([]byte{prefix[last] - 1, 0xff})
}

// formatCursor returns "next" for a list of all namespaces: "orders%2Fshop/a" is the key or resource a
// in the namespace orders/shop.
func formatCursor(namespace, name string) string { return url.PathEscape(namespace) + "/" + name }

// parseCursor parses ?after= in a list of all namespaces: a result of formatCursor, or "" for the first page.
func parseCursor(s string) (fsm.Key, error) {
	namespace, key, ok := strings.Cut(s, "/")
	namespace, err := url.PathUnescape(namespace)
	if s != "" && !ok || err != nil {
		return fsm.Key{}, wrongValue("after", s, "with all_namespaces, use the field next of the previous page")
	}
	return fsm.Key{Namespace: namespace, Key: key}, nil
}
