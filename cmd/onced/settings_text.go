package main

import (
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/alecthomas/kong"

	"github.com/onced/onced/internal/configcheck"
)

// This file finds errors that any setting can have: unfilled variables, invisible characters, and passwords.

var (
	// placeholder matches a variable that a template has not filled in: ${HOME} or $DATA of a shell,
	// $(POD_NAME) of Kubernetes, {{ dir }} of Helm and Ansible, %DATA% of Windows.
	placeholder = regexp.MustCompile(`\$\{[^}]*\}?|\$\([^)]*\)?|\$[A-Z_][A-Z0-9_]+\b|\{\{.*?\}\}|\{%.*?%\}|%[A-Z_]{3,}%`)
	// lowerPlaceholder matches $dir. It applies only to paths, since $ref is a usual name of a field.
	lowerPlaceholder = regexp.MustCompile(`\$\w+`)
)

// textErrors returns an error for each value with a placeholder or an invisible character, and a
// hint for each file that is not there. The messages begin with place: "--", or "route /charges: ".
func (s *flagSet) textErrors(place string) (all configcheck.Errors) {
	for _, flag := range s.flags {
		at, set := s.origins[flag.Name]
		if !set || flag.Name == "config" {
			continue
		}
		for _, text := range textsOf(flag) {
			found, odd := placeholder.FindString(text), oddCharacter(text)
			if found == "" && flag.Tag.Type == pathType {
				found = lowerPlaceholder.FindString(text)
			}
			add := func(format string, args ...any) *configcheck.Error {
				m := all.Add(true, "", "%s%s "+format, append([]any{place, flag.Name}, args...)...)
				m.Tolerated = flag.Tag.Type == pathType && isInUse(text) // the path works, and may have a node's data
				if at != fromFlag {
					m.At = at
				}
				return m
			}
			switch {
			case found != "" && flag.Name == "data-dir":
				add("%q: %s is not expanded, so the node uses a directory with that literal name: write out the value, and move the directory if a node has already used it", text, found)
			case found != "":
				add("%q: %s is not expanded, because onced does not substitute variables: write out the value", text, found)
			case odd != "":
				add("%+q has %s: remove it", text, odd)
			case flag.Tag.Type == pathType && flag.Name != "data-dir" && text != "":
				if _, err := os.Stat(text); errors.Is(err, fs.ErrNotExist) {
					add("%s: there is no such file on this host, and onced cannot start without it", printablePath(text)).Hint = true
				}
			}
		}
	}
	return all
}

// textsOf returns the value of a flag as a text, or each item if it is a list.
func textsOf(flag *kong.Flag) (texts []string) {
	value := reflect.Indirect(flag.Target)
	if value.Kind() != reflect.Slice {
		return []string{fmt.Sprint(value)}
	}
	for i := range value.Len() {
		texts = append(texts, fmt.Sprint(value.Index(i)))
	}
	return texts
}

// oddCharacter names the first character of text that looks like a space, or like nothing. Text that
// was copied from a web page or a chat often has one. It returns "" if there is none.
func oddCharacter(text string) string {
	for _, r := range text {
		switch {
		case r == '\u00a0' || r == '\u202f':
			return fmt.Sprintf("a no-break space (%U)", r)
		case r > unicode.MaxASCII && unicode.IsSpace(r):
			return fmt.Sprintf("an unusual space (%U)", r)
		case unicode.Is(unicode.Cf, r):
			return fmt.Sprintf("an invisible character (%U)", r)
		}
	}
	return ""
}

// explainCharacters runs after the YAML file raw was read; c.wrong[from:] are its errors. If there
// are any, it looks for lines with an oddCharacter, or with a tab in their indentation. For such a
// line it reports that character instead of the line's other errors.
func (c *sources) explainCharacters(raw []byte, from int) {
	others := c.wrong[from:]
	if len(others) == 0 {
		return
	}
	c.wrong = slices.Clip(c.wrong[:from])
	for i, line := range strings.Split(strings.TrimPrefix(string(raw), "\ufeff"), "\n") {
		line, _, _ = strings.Cut(line, "#")
		indent := line[:len(line)-len(strings.TrimLeft(line, " \t-"))]
		if strings.Contains(indent, "\t") && strings.TrimSpace(line) != "" {
			c.wrongAt(i+1, "the line is indented with a tab: YAML allows only spaces")
		} else if odd := oddCharacter(line); odd != "" {
			c.wrongAt(i+1, "the line contains %s: remove it, or replace it with a plain space", odd)
		} else {
			continue
		}
		others = slices.DeleteFunc(others, func(m *configcheck.Error) bool { return m.At.Line == i+1 })
	}
	c.wrong = append(c.wrong, others...)
}

// The code below keeps passwords out of the messages about settings. No setting accepts an address with a
// password, and most checks quote the value that they refuse. So this check runs first, and if it
// finds a password, the others do not run.

// addressSettings are the settings that take an address, or a path in whose place one may write a URL.
var addressSettings = strings.Fields("http-addr raft-addr raft-advertise peers join http-names nodes listen addr metrics-addr " + // addr is gateway-addr
	"upstream upstream-health caller-url cors-origins settle path")

// passwordErrors returns an error for each setting, also of a route, whose address has a password.
func (c *sources) passwordErrors() (all configcheck.Errors) {
	check := func(s *flagSet, place string) {
		for _, flag := range s.flags {
			name := strings.TrimPrefix(flag.Name, "gateway-")
			wrong := slices.Contains(addressSettings, name) && hasPassword(name, textsOf(flag))
			m := all.Add(wrong, "", "%s%s: remove the user and password from the address", place, flag.Name)
			if at := s.origins[flag.Name]; at != fromFlag {
				m.At = at
			}
		}
	}
	check(&c.flagSet, "--")
	for _, r := range c.routes {
		check(&r.flagSet, "routes: ")
	}
	return all
}

// hasPassword reports whether the items of a setting have a colon, and later an @ that is not part of a
// path or a query. The two may be in different items, since a comma in a password splits the address.
// parsePeers has refused such pieces already, so each peer stands alone.
func hasPassword(setting string, items []string) bool {
	colon := false
	for _, item := range items {
		at := strings.LastIndex(item, "@")
		if at >= 0 && (colon || strings.Contains(item[:at], ":")) && !isPathOrPlainURL(setting, item) {
			return true
		}
		colon = setting != "peers" && (colon || strings.Contains(item, ":"))
	}
	return false
}

// isPathOrPlainURL reports whether text is like /users/@me or https://login.example/users/@me, in a
// setting that takes such a path or URL.
func isPathOrPlainURL(setting, text string) bool {
	switch setting {
	case "path", "settle", "upstream-health":
		return strings.HasPrefix(text, "/")
	case "upstream", "caller-url":
		u, err := url.Parse(text)
		return err == nil && u.User == nil && u.Fragment == "" && (u.Host != "" || text[0] == '/')
	}
	return false
}
