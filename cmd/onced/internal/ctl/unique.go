package ctl

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/jsonbody"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
)

// UniqueCmd is `onced unique`. `onced status` lists the fields.
type UniqueCmd struct {
	Add        uniqueAddCmd        `cmd:"" help:"Make a field, or a combination of fields, unique, and wait until its index covers the stored resources. Requests continue meanwhile."`
	Remove     uniqueRemoveCmd     `cmd:"" help:"Stop enforcing a unique field, and delete its index. No resource is deleted."`
	Duplicates uniqueDuplicatesCmd `cmd:"" help:"List the resources that already shared a value when the field became unique, one JSON object on each line."`
}

type oneField struct {
	target
	Field string `arg:"" nonempty:"" help:"Path of the field inside a resource's data, such as email, tickets.seat or emails.*. A path can be wrapped in lower() and trim(), and + combines up to 8 parts: 'lower(trim(email))', event+seat."`
}

func (c *oneField) path() string { return "/v1/unique/" + url.PathEscape(c.Field) }

// ask is call, and explains the response of a node without these paths.
func (c *oneField) ask(s *console.Session, method, path string, query url.Values, body, out any) error {
	err := c.call(s.Ctx, method, path, query, body, out)
	if p, ok := errors.AsType[*problem](err); ok && p.UnknownPath {
		return fmt.Errorf("the node at %s does not know this call: upgrade all nodes to 0.19.0 or later first", c.responder)
	}
	return err
}

// watch polls the field until done returns true or an error, and shows its progress on a terminal. The field's State is
// "" if the cluster lacks it. The work does not depend on any one node, so watch gives up only after --timeout without a status.
func (c *oneField) watch(s *console.Session, done func(status.UniqueField, status.Cluster) (bool, error)) error {
	show := func(string) {}
	if stderr, ok := s.Stderr.(console.TextWriter); ok && console.IsTerminal(stderr.To) {
		show = func(line string) { fmt.Fprint(stderr.To, "\r\x1b[K", line) }
	}
	defer show("")
	for seenAt := time.Now(); ; {
		_, report, err := c.status(s.Ctx)
		if err == nil && report.Leader == "" {
			err = failure(status.QuorumFindings(report))
		}
		if err == nil {
			field := fieldIn(report, c.Field)
			if finished, err := done(field, report); finished || err != nil {
				return err
			}
			show(fieldProgress(field, report))
			seenAt = time.Now()
		}
		if err != nil && time.Since(seenAt) > c.Timeout {
			return fmt.Errorf("%w\nThe work continues once the cluster is back: `onced status` shows it", err)
		}
		if !holder.Sleep(s.Ctx, pollEvery) {
			return errors.New("stopped waiting, but the work continues: `onced status` shows it")
		}
	}
}

func (c *oneField) awaitRemoval(s *console.Session) error {
	return c.watch(s, func(field status.UniqueField, _ status.Cluster) (bool, error) {
		return field.State != status.UniqueRemoving, nil
	})
}

func fieldIn(s status.Cluster, name string) status.UniqueField {
	if i := slices.IndexFunc(s.Unique, func(f status.UniqueField) bool { return f.Field == name }); i >= 0 {
		return s.Unique[i]
	}
	return status.UniqueField{Field: name}
}

func fieldProgress(f status.UniqueField, s status.Cluster) string {
	if f.State == status.UniqueBuilding || f.State == status.UniqueChecking {
		return fmt.Sprintf("%s, %d of %d resources", f.State, min(f.Indexed, s.Records.Resources), s.Records.Resources)
	}
	return f.State
}

type uniqueAddCmd struct {
	oneField
	Force  bool `help:"Take the name as a literal path, even if it looks like an expression or a path in another notation, such as a+b or user[email]."`
	NoWait bool `help:"Return as soon as the build has begun."`
}

func (c *uniqueAddCmd) Run(s *console.Session) error {
	if _, report, err := c.status(s.Ctx); err == nil && fieldIn(report, c.Field).State == status.UniqueRemoving { // the next call reports an error
		if err := c.awaitRemoval(s); err != nil {
			return err
		}
	}
	var field status.UniqueField
	if err := c.ask(s, http.MethodPost, "/v1/unique", nil, map[string]any{"field": c.Field, "force": c.Force}, &field); err != nil {
		return err
	}
	if warning := jsonbody.UniqueFieldWarning(c.Field); warning != "" {
		fmt.Fprintf(s.Stderr, "Warning: %s.\n", warning)
	}
	if field.State != status.UniqueComplete {
		if c.NoWait {
			return s.Printf("The unique field %q is being built: `onced status` shows its progress.\n", c.Field)
		}
		err := c.watch(s, func(now status.UniqueField, report status.Cluster) (bool, error) {
			field = now
			return c.isComplete(s, now, report)
		})
		if err != nil {
			return err
		}
	}
	if page, err := c.firstDuplicate(s); err == nil { // unlike the status, the page is up to date. The field is complete, so an error fails nothing
		field.Unused = page.Unused && field.Indexed > 0
	}
	warnOf(s, status.IndexFindings(field))
	return s.Printf("The unique field %q is complete, and covers %s.\n", c.Field, status.Counted(field.Indexed, "resource"))
}

func (c *uniqueAddCmd) firstDuplicate(s *console.Session) (page api.DuplicatePage, _ error) {
	err := c.ask(s, http.MethodGet, c.path()+"/duplicates", url.Values{"limit": {"1"}}, nil, &page)
	return page, err
}

// isComplete reports whether the build has ended, or why it does not continue.
func (c *uniqueAddCmd) isComplete(s *console.Session, field status.UniqueField, report status.Cluster) (bool, error) {
	if field.State == status.UniqueBuilding || field.State == status.UniqueChecking {
		return false, failure(status.BuildFindings(field, report))
	}
	// The status may be that of a node that lags behind. A page of duplicates is up to date.
	page, err := c.firstDuplicate(s)
	if errors.Is(err, protocol.NotFound) {
		return false, fmt.Errorf("the field %q was removed before it was complete", c.Field)
	}
	return page.Complete && field.State == status.UniqueComplete, nil // after another error, the next poll asks again
}

type uniqueRemoveCmd struct {
	oneField
	NoWait bool `help:"Return as soon as the field is no longer enforced, while its index is being deleted."`
}

func (c *uniqueRemoveCmd) Run(s *console.Session) error {
	err := c.ask(s, http.MethodDelete, c.path(), nil, nil, nil)
	if err == nil && !c.NoWait {
		err = c.awaitRemoval(s)
	}
	if err != nil {
		return err
	}
	return s.Printf("The field %q is no longer unique.\n", c.Field)
}

type uniqueDuplicatesCmd struct{ oneField }

// Run fails while the field is built, so that no script takes a part of the list for the whole.
func (c *uniqueDuplicatesCmd) Run(s *console.Session) error {
	query, complete := url.Values{"limit": {strconv.Itoa(limits.MaxPage)}}, true
	for printed := 0; ; {
		var page api.DuplicatePage
		if err := c.ask(s, http.MethodGet, c.path()+"/duplicates", query, nil, &page); err != nil && printed > 0 {
			return fmt.Errorf("the list is incomplete after %s: %w", status.Counted(int64(printed), "duplicate"), err)
		} else if err != nil {
			return err
		}
		for _, duplicate := range page.Duplicates {
			if err := json.NewEncoder(s.Stdout).Encode(duplicate); err != nil {
				return err
			}
		}
		printed, complete = printed+len(page.Duplicates), complete && page.Complete
		switch {
		case page.Next != "":
			query.Set("after", page.Next)
		case !complete:
			return fmt.Errorf("the list is incomplete, as the field %q is still being built: run this command again once `onced status` shows it as complete", c.Field)
		case printed == 0:
			fmt.Fprintf(s.Stderr, "The field %q has no duplicates.\n", c.Field)
			return nil
		default:
			return nil
		}
	}
}
