package config

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestEachErrorNamesItsSetting(t *testing.T) {
	for name, r := range map[string]Route{
		"path":               {Path: "a"},
		"methods":            {Path: "/", Methods: []string{"POST", "GET"}},
		"key":                {Path: "/", Settings: Settings{Key: "x"}},
		"key-field":          {Path: "/", Settings: Settings{KeyField: "a."}},
		"on-lapse":           {Path: "/", Settings: Settings{OnLapse: "x"}},
		"ttl":                {Path: "/", Settings: Settings{TTL: 1}},
		"ttl/short":          {Path: "/", Settings: Settings{TTL: 59 * time.Second}},
		"lease":              {Path: "/", Settings: Settings{Lease: 1}},
		"timeout":            {Path: "/", Settings: Settings{Timeout: 1}},
		"max-request":        {Path: "/", Settings: Settings{MaxRequest: 16<<20 + 1}},
		"max-response":       {Path: "/", Settings: Settings{MaxResponse: -1}},
		"keep-headers":       {Path: "/", Settings: Settings{KeepHeaders: []string{"Date"}}},
		"ignore":             {Path: "/", Settings: Settings{Ignore: []string{""}}},
		"namespace":          {Path: "/", Settings: Settings{Namespace: "header"}},
		"not-recorded":       {Path: "/", Settings: Settings{NotRecorded: []int{600}}},
		"cors-origins":       {Path: "/", Settings: Settings{CORSOrigins: []string{"shop.example"}}},
		"settle":             {Path: "/", Settings: Settings{Settle: "/outcome", OnLapse: "retry"}},
		"settle-header":      {Path: "/", Settings: Settings{Settle: "/outcome", SettleHeader: "X-Secret"}},
		"settle-header-file": {Path: "/", Settings: Settings{Settle: "/outcome", SettleHeaderFile: "/secret"}},
		"recorded":           {Path: "/", Settings: Settings{NotRecorded: []int{500}, Recorded: []int{500}}},
		"wait":               {Path: "/", Settings: Settings{Wait: 1}},
		"errors":             {Path: "/", Settings: Settings{Errors: "json"}},
		"errors/signed":      {Path: "/", Settings: Settings{Errors: "ucp", Namespace: "authorization,optional-header:X-Account,path"}},
		"unknown":            {Path: "/", Settings: Settings{Unknown: []int{500}}},
		"unknown/both":       {Path: "/", Settings: Settings{Settle: "/outcome", Recorded: []int{500}, Unknown: []int{500}}},
		"unknown/off":        {Path: "/", Settings: Settings{Settle: "off", Unknown: []int{500}}},
		"same":               {Path: "/", Settings: Settings{Key: KeyRequired, Same: []string{"a."}}},
		"same-within":        {Path: "/", Settings: Settings{Key: KeyRequired, Same: []string{"a"}, SameWithin: time.Hour, TTL: time.Minute}},
		"same-within/alone":  {Path: "/", Settings: Settings{SameWithin: time.Hour}},
		"same-then":          {Path: "/", Settings: Settings{Key: KeyRequired, Same: []string{"a"}, SameThen: "x"}},
		"same-then/alone":    {Path: "/", Settings: Settings{SameThen: "warn"}},
		"same-then/5xx":      {Path: "/", Settings: Settings{Key: KeyRequired, Same: []string{"a"}, SameThen: "refuse", NotRecorded: []int{500}}},
		"cancel":             {Path: "/", Settings: Settings{Cancel: new(true), OnLapse: "retry"}},
		"cancel/5xx":         {Path: "/", Settings: Settings{Cancel: new(true), NotRecorded: []int{409, 502}}},
		"cancel/shared":      {Path: "/", Settings: Settings{Cancel: new(true), Namespace: "path,method"}},
		"cancel/off":         {Path: "/", Settings: Settings{Cancel: new(true), Key: KeyOff}},
		"same-then/agents":   {Path: "/", Settings: Settings{Key: KeyRequired, Same: []string{"a"}, SameThen: "refuse", Errors: "acp"}},
		"errors/acp":         {Path: "/", Settings: Settings{Errors: "acp", Namespace: "path"}},
		"settle/own path":    {Path: "/charges", Settings: Settings{Settle: "/charges"}},
		"recorded/settle":    {Path: "/", Settings: Settings{Settle: "/outcome", Recorded: []int{503}}},
	} {
		name, _, _ = strings.Cut(name, "/")
		t.Run(name, func(t *testing.T) {
			if all := r.Validate(Defaults); len(all) != 1 || all[0].Names[0] != name {
				t.Errorf("got %v", all)
			}
		})
	}
}

// TestANamespaceHasToSuitTheErrorsOfTheGateway is of a route that has errors from the gateway's
// settings.
func TestANamespaceHasToSuitTheErrorsOfTheGateway(t *testing.T) {
	general := Defaults
	general.Errors, general.Namespace = "ucp", "header:UCP-Agent"
	all := Route{Path: "/", Namespace: "authorization"}.Validate(general)
	if len(all) != 1 || !slices.Contains(all[0].Names, "namespace") || !strings.Contains(all[0].Error(), "header:UCP-Agent") {
		t.Errorf("got %v", all)
	}
}

// TestARouteDropsWhatItCannotTakeOver: the gateway lets clients cancel keys, and compares purchases
// for an hour.
func TestARouteDropsWhatItCannotTakeOver(t *testing.T) {
	d := Defaults
	d.Key, d.Cancel, d.Same, d.SameWithin = KeyRequired, new(true), []string{"id"}, time.Hour
	r := Route{Path: "/hooks", OnLapse: "retry", Namespace: "shared", TTL: time.Minute}
	if all, s := r.Validate(d), r.WithDefaults(d); len(all) > 0 || s.Cancels() || s.SameWithin != time.Minute {
		t.Errorf("got %v, and %+v", all, s)
	}
}

func TestPatterns(t *testing.T) {
	for path, want := range map[string]string{
		"/":                           "",
		"/orders/{id}":                "",
		"/orders/{id:[0-9]{1,9}}/x":   "",
		"/{rest:.*}":                  "",
		"/{rest:[^?# ]+}":             "",
		"/a%20b":                      "",
		"/{a:(?:x|y)}":                "",
		"/{a:(x|y)}":                  "capture groups",
		"/{a":                         "unbalanced braces",
		"/a}":                         "unbalanced braces",
		"/{}":                         "missing name or pattern",
		"/{a:}":                       "missing name or pattern",
		"/{a:[}":                      "missing closing ]",
		"/{a:x{1001}}":                "invalid repeat count",
		"":                            "begin it with /",
		"orders":                      "begin it with /",
		"{rest:.*}":                   "begin it with /",
		"/a b":                        `" " cannot appear unencoded in a request path`,
		"/a?b=c":                      "a route cannot match on a query",
		"/%3Fwc-ajax=checkout":        "a route cannot match on a query",
		"/a#b":                        `"#" cannot appear unencoded in a request path`,
		"/{id}/é":                     `"é" cannot appear unencoded in a request path`,
		"/a\n":                        `"\n" cannot appear unencoded in a request path`,
		"/{a}\x7f":                    `"\x7f" cannot appear unencoded in a request path`,
		"/" + strings.Repeat("a", 99): "",
	} {
		t.Run(path, func(t *testing.T) {
			all := Route{Path: path}.Validate(Defaults)
			switch {
			case want == "" && len(all) > 0:
				t.Errorf("got %v", all)
			case want != "" && (len(all) != 1 || !strings.Contains(all[0].Error(), want)):
				t.Errorf("got %v, want %s", all, want)
			}
		})
	}
}

// Such a route would never match the intended requests.
func TestPathsOfOtherRoutersAreExplained(t *testing.T) {
	for path, right := range map[string]string{
		"/orders/:id/pay":                 "/orders/{id}/pay",
		"/refunds/*":                      "/refunds/{rest:.*}",
		"/files/*path":                    "/files/{path:.*}",
		"/a/**":                           "/a/{rest:.*}",
		"/users/<int:id>/x":               "/users/{id}/x",
		"/users/<name>":                   "/users/{name}",
		"/users/[id]":                     "/users/{id}",
		"/{a:[0-9]{1,3}}/:b":              "/{a:[0-9]{1,3}}/{b}",
		"/v1/orders/{id}:cancel":          "",
		"/v1/orders:cancel":               "",
		"/{rest:a/*}":                     "",
		"/a*b":                            "",
		"/{scheme:https?}://{host:[^/]*}": "",
	} {
		t.Run(path, func(t *testing.T) {
			r := Route{Path: path}
			all := r.Validate(Defaults)
			if right == "" && len(all) > 0 || right != "" && (len(all) != 1 || all[0].Tolerated || !strings.HasSuffix(all[0].Error(), "write \""+right+"\"")) {
				t.Errorf("got %v, want %s", all, right)
			}
			if all := (Route{Path: cmp.Or(right, "/")}).Validate(Defaults); len(all) > 0 {
				t.Errorf("what it says to write is wrong: %v", all)
			}
		})
	}
}

func TestARouteThatNeverMatchesIsHidden(t *testing.T) {
	route := func(path string, methods ...string) Route { return Route{Path: path, Methods: methods} }
	for name, tc := range map[string]struct {
		before []Route
		route  Route
		place  int
		hidden bool
	}{
		"first of all":                {nil, route("/a"), 0, false},
		"the same again":              {[]Route{route("/a")}, route("/a"), 0, true},
		"another path":                {[]Route{route("/a")}, route("/b"), 0, false},
		"other names":                 {[]Route{route("/b"), route("/{a}/{b}")}, route("/{x}/{y}"), 1, true},
		"other patterns":              {[]Route{route("/{a:[0-9]+}")}, route("/{a:[a-z]+}"), 0, false},
		"the usual methods":           {[]Route{route("/a", "PATCH", "POST")}, route("/a"), 0, true},
		"one of the usual":            {[]Route{route("/a", "POST")}, route("/a"), 0, false},
		"other methods":               {[]Route{route("/a")}, route("/a", "PUT"), 0, false},
		"fewer methods":               {[]Route{route("/a")}, route("/a", "POST"), 0, true},
		"more methods":                {[]Route{route("/a")}, route("/a", "POST", "PUT"), 0, false},
		"by two together":             {[]Route{route("/a", "POST"), route("/a", "PUT"), route("/b")}, route("/a", "PUT", "POST"), 1, true},
		"by a pattern that is broken": {[]Route{route("/{a")}, route("/{a"), 0, false},
		"by one that takes all":       {[]Route{route("/{rest:.*}")}, route("/a"), 0, true},
		"by a variable":               {[]Route{route("/b"), route("/orders/{id}")}, route("/orders/checkout"), 1, true},
		"by a variable, for POST":     {[]Route{route("/orders/{id}", "POST")}, route("/orders/checkout"), 0, true},
		"by a variable, for PATCH":    {[]Route{route("/orders/{id}", "PATCH")}, route("/orders/checkout"), 0, false},
		"for one of its methods":      {[]Route{route("/orders/{id}", "PUT")}, route("/orders/checkout", "POST", "PUT"), 0, true},
		"by digits":                   {[]Route{route("/orders/{id:[0-9]+}")}, route("/orders/checkout"), 0, false},
		"the right order":             {[]Route{route("/orders/checkout")}, route("/orders/{id}"), 0, false},
		"a variable by all":           {[]Route{route("/orders{rest:.*}")}, route("/orders/{id}/pay"), 0, true},
		"digits by a variable":        {[]Route{route("/{id}")}, route("/{id:[0-9]{1,9}}"), 0, true},
		"a variable by no digits":     {[]Route{route("/{id:[^0-9]+}")}, route("/{id}"), 0, false},
		"all by a variable":           {[]Route{route("/a/{id}")}, route("/a/{rest:.+}"), 0, false},
		"all by all below":            {[]Route{route("/a/{rest:.*}")}, route("/a{rest:.*}"), 0, false},
		"all below by all":            {[]Route{route("/{rest:.*}")}, route("/a/{rest:.*}"), 0, true},
		"all by all but the root":     {[]Route{route("/{rest:.+}")}, route("/{rest:.*}"), 0, false},
		"two that overlap":            {[]Route{route("/{a}/x")}, route("/y/{b}"), 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			got := HiddenRoutes(append(tc.before, tc.route))
			if hidden := len(got) > 0; hidden != tc.hidden || hidden && (got[0].By != tc.place || got[0].Route != len(tc.before)) {
				t.Errorf("got %+v", got)
			}
		})
	}
}

func TestNamespacesThatAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		"moon": "use authorization", "cookie:": "use authorization", "host:x": "use authorization", "authorization,": "use authorization",
		"authorization,shared": "use it alone", "header:X-A, optional-header:x-a": "header:x-a is listed twice",
	} {
		if _, err := parseNamespace(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func TestErrorsInTheSettingsAreAllNamed(t *testing.T) {
	var errs []error
	for _, r := range []Route{
		{Path: "x"}, {Path: "/{a"}, {Path: "/{a:[}"}, {Path: "/x", Methods: []string{"GET"}},
		{Path: "/y",
			Key: "perhaps", OnLapse: "shrug", TTL: 1, Lease: 1, Timeout: -1, MaxRequest: -1, MaxResponse: 1 << 40,
			KeepHeaders: []string{"a b", "set-cookie"}, KeyHeader: "key header", KeyField: "a..b", Namespace: "header:", NotRecorded: []int{200}},
	} {
		for _, err := range r.Validate(Defaults) {
			errs = append(errs, err)
		}
	}
	err := errors.Join(errs...)
	for _, want := range []string{
		`path "x"`, "/{a", "/{a:[}", `method "GET"`, `key "perhaps"`,
		`on-lapse "shrug"`, "ttl 1ns", "lease 1ns", "timeout -1ns", "max-request -1", "max-response", `"a b"`, "Set-Cookie is never recorded",
		`"key header" is not a valid header name`, "remove one of the two settings", `field "a..b"`, `namespace "header:"`, "not-recorded 200",
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("no word of %s in: %v", want, err)
		}
	}
}
