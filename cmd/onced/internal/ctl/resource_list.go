package ctl

import (
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
)

type resourceListCmd struct {
	resourceTarget
	AllNamespaces bool   `help:"List the resources of all namespaces, each with its field namespace. For operators."`
	After         string `nonempty:"" placeholder:"ID" help:"Begin after the resource with this ID, even if it no longer exists."`
	Follow        bool   `short:"f" help:"After the last resource, wait for new ones, and print each as it is committed. The command outlasts outages, and ends with status 0 at Ctrl-C."`
}

func (c *resourceListCmd) Run(s *console.Session) error {
	query, where := url.Values{"limit": {strconv.Itoa(limits.MaxPage)}}, c.where()
	if c.After != "" {
		query.Set("after", c.After)
		where += " after " + c.After
	}
	if c.AllNamespaces {
		if c.Follow || c.After != "" {
			return errors.New("--follow and --after work in one namespace: pass --namespace instead of --all-namespaces")
		}
		if c.Namespace != "" {
			return errors.New("--all-namespaces and --namespace are mutually exclusive: pass only one")
		}
		query.Set("all_namespaces", "true")
		where = "in any namespace"
	}
	if c.Follow {
		return c.follow(s, query)
	}
	printed, written := 0, make(chan error, 1) // a page is decoded and written while the next one is fetched
	written <- nil
	var err error
	for more := true; more; more = query.Get("after") != "" {
		body, failed := c.ask[bytes.Buffer](s, http.MethodGet, "/resources", query, nil)
		if err = cmp.Or(<-written, failed); err != nil {
			break
		}
		go func() { written <- writePage(s.Stdout, body.Bytes(), &printed) }()
		query.Set("after", cursorOf(body.Bytes()))
	}
	if err == nil {
		err = <-written
	}
	switch {
	case err != nil && printed > 0:
		return fmt.Errorf("the list is incomplete after %d resources: %w", printed, err)
	case err == nil && printed == 0:
		fmt.Fprintf(s.Stderr, "There are no resources %s.\n", where)
	}
	return err
}

// followWait is how long a follower's request waits at a node. A node that hangs is left after twice that time.
const followWait = 5 * time.Second

// follow prints resources until a signal, or an error that no retry can mend.
func (c *resourceListCmd) follow(s *console.Session, query url.Values) error {
	if _, err := c.page(s, url.Values{"limit": {"1"}}); err != nil { // the loop would retry a wrong address for ever
		return err
	}
	c.wait = followWait
	for failing := false; s.Ctx.Err() == nil; {
		began, after := time.Now(), query.Get("after")
		page, err := c.page(s, query)
		switch {
		case err == nil && c.last.Header.Get("Preference-Applied") == "": // its ids are not in the order of their commits
			return errors.New(protocol.OlderNode + ". If they are up to date, let your proxy pass the headers Prefer and Preference-Applied")
		case err == nil:
			failing = false
			if err := page.write(s.Stdout); err != nil {
				return err
			}
			if cursor := cmp.Or(page.Next, page.lastID()); cursor != "" {
				query.Set("after", cursor)
			}
		case isPermanent(err):
			return err
		case s.Ctx.Err() == nil:
			if !failing {
				fmt.Fprintf(s.Stderr, "Warning: retrying until a node responds: %s.\n", console.OneLine(err))
			}
			failing = true
			c.responder = c.Addr[(slices.Index(c.Addr, c.responder)+1)%len(c.Addr)] // this node may be ready, and still fail
		}
		if query.Get("after") == after { // without progress, ask once a second
			holder.Sleep(s.Ctx, time.Second-time.Since(began))
		}
	}
	return nil
}

// isPermanent reports whether every retry of a follower's request would get err again.
func isPermanent(err error) bool {
	p, refused := errors.AsType[*problem](err)
	return refused && slices.Contains([]int{http.StatusBadRequest, http.StatusUnauthorized, http.StatusForbidden, http.StatusConflict}, p.Status)
}

// lastID returns the id of the page's last resource, or "".
func (p resourcePage) lastID() string {
	var last struct{ ID string }
	if len(p.Resources) > 0 {
		_ = json.Unmarshal(p.Resources[len(p.Resources)-1], &last) // a node's resources all have an id
	}
	return last.ID
}

// cursorOf returns the field next of a page, which nodes put first, or "". writePage reports a malformed page.
func cursorOf(page []byte) (next string) {
	d := jsontext.NewDecoder(bytes.NewBuffer(page), json.DefaultOptionsV1())
	if found, _ := skipToMember(d, "next"); found {
		_ = jsonv2.UnmarshalDecode(d, &next)
	}
	return next
}

// writePage writes the resources of a response, and then counts them.
func writePage(w io.Writer, body []byte, count *int) error {
	page, err := decodePage(body)
	if err == nil {
		err = page.write(w)
	}
	if err == nil {
		*count += len(page.Resources)
	}
	return err
}

// write writes each resource as a line, since a page has no line breaks. Each write has whole lines.
func (p resourcePage) write(w io.Writer) (err error) {
	var lines []byte
	for i := 0; i < len(p.Resources) && err == nil; i++ {
		if lines = append(append(lines, p.Resources[i]...), '\n'); len(lines) >= 32<<10 || i == len(p.Resources)-1 {
			_, err = w.Write(lines)
			lines = lines[:0]
		}
	}
	return err
}
