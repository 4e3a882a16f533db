package ctl

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

// This file tells a node's success from that of another server. A proxy in maintenance gives 200 and a web
// page to every request, and `onced token revoke` must not report success then.

// success describes a node's response to a call that succeeds.
type success struct {
	call      *regexp.Regexp // it matches "METHOD /path"
	member    string         // a member of the JSON object in the body, or "" if there is never a body
	noContent bool           // 204 is a success too
}

// successes holds for the nodes of every release. The first row that matches applies.
var successes = []success{
	{regexp.MustCompile(`^GET /readyz$`), "status", false},
	{regexp.MustCompile(`^GET /v1/cluster$`), "nodes", false},
	{regexp.MustCompile(`^POST /v1/cluster/nodes$`), "raft_addr", false},
	{regexp.MustCompile(`^POST /v1/(cluster/.*|backup/stored|keys/.*/release)$|^DELETE `), "", true},
	{regexp.MustCompile(`^GET /v1/keys$`), "keys", false},
	{regexp.MustCompile(`^POST /v1/keys/.*/renew$`), "lease_expires_at", false},
	{regexp.MustCompile(`^POST /v1/keys/.*/resolve$`), "state", true},
	{regexp.MustCompile(`^\w+ /v1/keys/`), "state", false},
	{regexp.MustCompile(`^GET /v1/tokens$`), "tokens", false},
	{regexp.MustCompile(`^POST /v1/tokens`), "token", false},
	{regexp.MustCompile(`^POST /v1/unique$`), "indexed", false},
	{regexp.MustCompile(`^GET /v1/unique/`), "duplicates", false},
	{regexp.MustCompile(`^GET /resources$`), "resources", false},
	{regexp.MustCompile(`^GET /resources/|^POST /create$`), "data", false},
}

// checkSuccess returns an error unless res, a 2xx of addr, is a node's response to r. The caller can still read the body.
func checkSuccess(addr string, r nodeRequest, res *http.Response) error {
	fromNode, err := isFromNode(r, res)
	if err != nil {
		return fmt.Errorf("read response: %w", err)
	}
	if !fromNode {
		return fmt.Errorf("%s responded with %d, but that response is not from a node: check the address, and any proxy in between", addr, res.StatusCode)
	}
	return nil
}

func isFromNode(r nodeRequest, res *http.Response) (bool, error) {
	if r.path == backupPath { // too large to hold in memory, and its checksum exposes any other body
		return !strings.HasPrefix(res.Header.Get("Content-Type"), "text/html"), nil
	}
	path, _, _ := strings.Cut(r.path, "?")
	row := slices.IndexFunc(successes, func(s success) bool { return s.call.MatchString(r.method + " " + path) })
	if row < 0 {
		return false, fmt.Errorf("%s %s is missing from the table of successes", r.method, path)
	}
	want := successes[row]
	if res.StatusCode == http.StatusNoContent || want.member == "" {
		return res.StatusCode == http.StatusNoContent && want.noContent, nil
	}
	var start bytes.Buffer // what the decoder has read. It stops at the member, so a large body is parsed only by the caller
	d := jsontext.NewDecoder(io.TeeReader(res.Body, &start))
	found, err := skipToMember(d, want.member)
	if found && path == "/readyz" { // many servers have this path, with a status such as "ok"
		var status jsontext.Value
		status, err = d.ReadValue()
		found = string(status) == `"ready"`
	}
	res.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(&start, res.Body), res.Body}
	if err == io.EOF || errors.As(err, new(*jsontext.SyntacticError)) { // empty, or no JSON
		return false, nil
	}
	return found, err
}

// skipToMember reads up to the value of a member, and reports whether d has an object with that member.
func skipToMember(d *jsontext.Decoder, name string) (bool, error) {
	if token, err := d.ReadToken(); token.Kind() != '{' {
		return false, err
	}
	for {
		if token, err := d.ReadToken(); token.Kind() != '"' || token.String() == name {
			return token.Kind() == '"', err
		}
		if err := d.SkipValue(); err != nil {
			return false, err
		}
	}
}
