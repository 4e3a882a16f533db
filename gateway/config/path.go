package config

import (
	"fmt"
	"net/url"
	"path"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"

	"github.com/gorilla/mux"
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
