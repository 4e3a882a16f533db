package config

import (
	"cmp"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"

	"github.com/gorilla/mux"

	"github.com/onced/onced/internal/configcheck"
)

// Pattern returns the regular expression for the path. It is the same for paths that differ only in
// the names of their variables.
func (r Route) Pattern() (pattern string, err error) {
	// mux panics if the path has a capturing group.
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%v", cause)
		}
	}()
	return mux.NewRouter().NewRoute().Path(r.Path).GetPathRegexp()
}

// Braces matches a variable in a path: {id} or {id:[0-9]{1,9}}.
var Braces = regexp.MustCompile(`\{(?:[^{}]|\{[^{}]*\})*\}`)

// IsForSomePaths reports whether r is neither the default route nor a pattern for all paths.
func (r Route) IsForSomePaths() bool {
	pattern, err := r.Pattern()
	if err != nil || !strings.HasPrefix(r.Path, "/") {
		return false
	}
	matchesAll, _ := regexp.MatchString(pattern, "/any/other-path/7")
	return !matchesAll
}

// DeclaresLedger reports whether the route, as it was written, says that all its requests go through the
// ledger. It must have its own settle, and name one handler: /orders/{id}/pay does, /api/{action} does not.
func (r Route) DeclaresLedger() bool {
	return r.Settles() && !strings.Contains(path.Base(Braces.ReplaceAllString(r.Path, "{}")), "{") &&
		!slices.ContainsFunc(Braces.FindAllString(r.Path, -1), mayMatchSlash)
}

// mayMatchSlash reports whether a variable, such as {rest:.*}, may match text with a slash.
func mayMatchSlash(variable string) bool {
	_, pattern, _ := strings.Cut(variable[1:len(variable)-1], ":")
	parsed, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return true
	}
	program, err := syntax.Compile(parsed.Simplify())
	return err != nil || slices.ContainsFunc(program.Inst, func(step syntax.Inst) bool { return step.MatchRune('/') })
}

// Rails, Spring and Django REST framework choose the form of a response by a suffix: /charges.json is
// /charges. A suffix of fileFormats may also be part of a variable, as in /files/a.pdf.
var (
	apiFormats  = strings.Fields(".json .xml .html .js .api .turbo_stream")
	fileFormats = strings.Fields(".pdf .csv .txt .text .md .ics .vcf .yaml .yml .rss .atom .zip .gz .gzip .xls .xlsx .css .png .jpg .jpeg .gif .svg .webp .bmp .tiff")
)

// TidyPaths returns the paths that a lenient service may take u for, the likeliest first. They have no
// ;parameters, needless escapes, dot segments, repeated slashes or last slash.
func TidyPaths(u *url.URL) []string {
	plain := u.Path
	if strings.Contains(plain, ";") {
		segments := strings.Split(u.EscapedPath(), "/")
		for i, segment := range segments {
			segments[i], _, _ = strings.Cut(segment, ";")
		}
		plain, _ = url.PathUnescape(strings.Join(segments, "/")) // EscapedPath is always valid
	}
	tidy := (&url.URL{Path: path.Clean("/" + plain)}).EscapedPath()
	switch suffix := path.Ext(tidy); {
	case slices.Contains(apiFormats, strings.ToLower(suffix)):
		return []string{strings.TrimSuffix(tidy, suffix), tidy}
	case slices.Contains(fileFormats, strings.ToLower(suffix)):
		return []string{tidy, strings.TrimSuffix(tidy, suffix)}
	}
	return []string{tidy}
}

// PlainPath returns a path of the configuration tidied, and in lower case.
func PlainPath(p string) string { return strings.ToLower(TidyPaths(&url.URL{Path: p})[0]) }

// pathErrors checks the path of a route, and what depends on how much it matches.
func (r Route) pathErrors() (all configcheck.Errors) {
	plain := variable.ReplaceAllString(r.Path, "") // the path without its variables
	switch _, err := r.Pattern(); {
	case !strings.HasPrefix(r.Path, "/"):
		all.Add(true, "path", "path %q: begin it with /", r.Path)
	case err != nil:
		all.Add(true, "path", "path %q: %w", r.Path, err)
	case hasQuery.MatchString(plain):
		all.Add(true, "path", "path %q: a route cannot match on a query: use the path alone, which then matches with any query", r.Path)
	default:
		c := neverSent.FindString(plain)
		all.Add(c != "", "path", "path %q: %q cannot appear unencoded in a request path: percent-encode it", r.Path, c)
		all.Warn(r.Cancels() && !r.IsForSomePaths(), "cancel", "cancel: %s", cancelsEverywhere)
		all.Warn(r.Settles() && !r.IsForSomePaths(), "settle", "settle: %s", settlesEverywhere)
		right := withBraces(r.Path) // it differs for the style of other routers, such as /orders/:id
		all.Add(right != r.Path, "path", "path %q is matched literally: write %q", r.Path, right)
	}
	for _, written := range Braces.FindAllString(r.Path, -1) {
		right := inOurSyntax(written)
		all.Add(right != written, "path", "path %q: %s has a different meaning in a route pattern: write %s", r.Path, written, right)
	}
	all.Add(bareRegexp.MatchString(plain), "path", "path %q is matched literally: put a regular expression into a variable, as in /orders/{id:[0-9]+} or /api{rest:.*}", r.Path)
	return all
}

// hasQuery matches a path with a query, also if its question mark is percent-encoded.
var hasQuery = regexp.MustCompile(`\?|%3[Ff].*=`)

// neverSent matches a character that no request can have in its path, such as a space.
var neverSent = regexp.MustCompile(`[^!-~]|[?#]`)

// variable matches a variable in the path of a route: {id} or {id:[0-9]+}. It also matches what
// other routers write after a slash: :id, *, <int:id> or [id].
var variable = regexp.MustCompile(`\{(?:[^{}]|\{[^{}]*\})*\}|/(?::(\w+)|\*+(\w*)|<(?:\w+:)?(\w+)>|\[(\w+)\])`)

// withBraces returns the path with all variables in our style: /orders/{id} for /orders/:id.
func withBraces(path string) string {
	return variable.ReplaceAllStringFunc(path, func(found string) string {
		m := variable.FindStringSubmatch(found) // groups 1 to 4: the name in :id, *rest, <int:id> and [id]
		switch {
		case found[0] == '{':
			return found
		case found[1] == '*':
			return "/{" + cmp.Or(m[2], "rest") + ":.*}"
		}
		return "/{" + m[1] + m[3] + m[4] + "}"
	})
}

// bareRegexp matches a regular expression or a glob in a path, outside of its variables.
var bareRegexp = regexp.MustCompile(`\.[*+]|\\[dw]|\[[^]]*\][*+]|\([^)]*\|[^)]*\)|[*$]$`)

var (
	// restVariable matches how other routers write a variable for the rest of a path: {rest...},
	// {*rest}, {proxy+} or {rest:path}.
	restVariable = regexp.MustCompile(`^\{(?:\*+\w*|\w+(?:\.\.\.|[+*]|:path))\}$`)
	// typedVariable matches {id:int}, which here would match only the text "int".
	typedVariable = regexp.MustCompile(`^\{(\w+):(?:int|long|float|decimal|str|string|alpha|slug|uuid|guid)\}$`)
)

// inOurSyntax translates another router's path variable to our syntax: {id} for {id:int}.
func inOurSyntax(variable string) string {
	if restVariable.MatchString(variable) {
		return "{rest:.*}"
	}
	return typedVariable.ReplaceAllString(variable, "{$1}")
}
