package config

import (
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"

	report "github.com/onced/onced/internal/config"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// This file finds settings that are valid, but cannot do what their author meant: a protection is
// off, and nothing else would say so. `onced config check` calls them errors. A start only warns,
// as an upgrade must not stop a gateway.

type futile struct{ report.Mistakes }

// add notes an error if bad is true. names are the settings that it is about, separated by spaces.
func (f *futile) add(bad bool, names, format string, args ...any) {
	f.Add(bad, names, format, args...).Tolerated = true // a start only warns
}

// addPath checks the path of a JSON field. allowStar permits a *, as in items.*.sku.
func (f *futile) addPath(setting, path string, allowStar bool) {
	why := wire.PathMistake(path, allowStar)
	f.add(why != "" && !emptyName(path), setting, "%s %q: %s", setting, path, why) // validate.go reports an empty name
}

// changingHeaders are headers whose value changes between a request and its retry.
var changingHeaders = []string{
	"B3", "Cf-Ray", "Date", "Dpop", "Request-Id", "Signature", "Signature-Input", "Stripe-Signature", "Traceparent", "Tracestate",
	"X-Amz-Date", "X-Amzn-Trace-Id", "X-B3-Spanid", "X-B3-Traceid", "X-Cloud-Trace-Context", "X-Correlation-Id", "X-Request-Id",
	"Cf-Connecting-Ip", "Forwarded", "X-Forwarded-For", "X-Real-Ip", // a phone changes its address
}

// neverKeys are headers that cannot identify a request. Some APIs do use X-Request-Id for the key.
var neverKeys = []string{"Authorization", "Content-Length", "Content-Type", "Cookie", "Date", "Host", "Traceparent", "User-Agent", "X-Amzn-Trace-Id"}

// fromCGI returns the header that a name such as HTTP_X_TENANT stands for, or "".
func fromCGI(name string) string {
	if rest, ok := strings.CutPrefix(name, "HTTP_"); ok {
		return http.CanonicalHeaderKey(strings.ReplaceAll(rest, "_", "-"))
	}
	return ""
}

// futileErrors checks the settings that routes and the gateway have. namespace is s.Namespace, parsed.
func (s Settings) futileErrors(namespace Sources) report.Mistakes {
	const allowStar, noStar = true, false
	var f futile
	if s.KeyField != "" {
		f.addPath("key-field", s.KeyField, noStar)
	}
	for _, path := range s.Ignore {
		f.addPath("ignore", path, allowStar)
	}
	for _, path := range s.CallerID {
		if !strings.HasPrefix(path, "header:") {
			f.addPath("caller-id", path, noStar)
		}
	}
	for _, path := range s.Same { // the fields that identify a purchase, to find it under another key
		if name, ok := strings.CutPrefix(path, QueryPrefix); ok {
			f.add(name == "" || strings.ContainsAny(name, "?=& "), "same", "same %q: write only the name of the parameter, as in query:dry_run", path)
			continue
		}
		f.addPath("same", path, allowStar)
		insidePath := func(other string) bool { return other == path || strings.HasPrefix(other, path+".") }
		f.add(insidePath(s.KeyField), "same key-field", "same %q: this field contains the idempotency key, so requests with different keys never match: list the fields that identify the purchase", path)
		f.add(slices.ContainsFunc(s.Ignore, insidePath), "same ignore", "same %q: this field is also in ignore, so it may differ between duplicates: list only stable fields", path)
	}
	f.add(len(s.Same) > 0 && s.Key == KeyOptional && !s.IsPayment(), "same key", "same: requests without a key are never compared, so a double click may charge twice: same needs key: required")

	header := http.CanonicalHeaderKey(s.KeyHeader)
	f.add(slices.Contains(neverKeys, header), "key-header", "key-header %s: it does not identify a request and its retries: use the header in which clients send their key", s.KeyHeader)
	f.add(fromCGI(s.KeyHeader) != "", "key-header", "key-header %s: this is a CGI variable name, not a header name: write %s", s.KeyHeader, fromCGI(s.KeyHeader))
	for _, from := range namespace {
		if from.Kind != "header" {
			continue
		}
		name := http.CanonicalHeaderKey(from.Name)
		f.add(slices.Contains(changingHeaders, name), "namespace", "namespace header:%s: a retry may have a different value, and would run again: use a header that is stable for each caller", from.Name)
		f.add(name == rules.KeyHeader || name == header, "namespace", "namespace header:%s: this header carries the idempotency key, and does not identify the caller: remove it", from.Name)
		f.add(name == "Host", "namespace", "namespace header:%s: Host is not matched as a header: write host", from.Name)
		f.add(fromCGI(from.Name) != "", "namespace", "namespace header:%s: this is a CGI variable name, not a header name: write header:%s", from.Name, fromCGI(from.Name))
	}
	for _, name := range s.KeepHeaders {
		f.add(strings.Contains(name, "*"), "keep-headers", "keep-headers %s: wildcards are not supported: list each header", name)
	}
	for _, origin := range s.CORSOrigins {
		f.add(origin != "*" && strings.Contains(origin, "*"), "cors-origins", "cors-origins %s: wildcards are not supported inside an origin: list each origin", origin)
	}
	return f.Mistakes
}

// futileErrors checks what only a route has. merged are its settings with those of the gateway.
func (r Route) futileErrors(merged Settings) report.Mistakes {
	var f futile
	given := map[string]bool{"key-header": r.KeyHeader != "", "key-field": r.KeyField != "", "settle": r.Settles(), "same": len(r.Same) > 0, "caller-url": r.CallerURL != ""}
	for _, name := range slices.Sorted(maps.Keys(given)) {
		f.add(given[name] && merged.Key == KeyOff, name+" key", "%s: it has no effect with key off, where every request runs: use key: required", name)
	}
	for _, written := range Braces.FindAllString(r.Path, -1) {
		right := inOurSyntax(written)
		f.add(right != written, "path", "path %q: %s has a different meaning in a route pattern: write %s", r.Path, written, right)
	}
	plain := variable.ReplaceAllString(r.Path, "") // the path without its variables
	f.add(bareRegexp.MatchString(plain), "path", "path %q is matched literally: put a regular expression into a variable, as in /orders/{id:[0-9]+} or /api{rest:.*}", r.Path)
	return f.Mistakes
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
