package main

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/gateway"
	"github.com/onced/onced/gateway/config"
)

// everySetting is a part of a file. Its first route has all settings.
const everySetting = `routes:
  - path: /orders/{id:[0-9]+}/capture
    methods: [POST, PUT]
    key: required
    key-field: payment.id
    on-lapse: retry
    ttl: 48h
    lease: 20s
    timeout: 90s
    max-request: 2MiB
    max-response: 4096
    keep-headers: [X-Charge, "x-other"]
    ignore:
      - sent_at
      - "null"
    canonical: on
    namespace: [authorization, optional-header:X-Account]
    not-recorded: [409, 418]
    recorded: [429]
    cors-origins: ["https://shop.example"]
    settle: off
    wait: 10s
    errors: acp
  - {path: /hooks, preset: off, key: required, caller-url: /me, caller-id: id, caller-headers: X-Key, renewed-token: run, settle-repeat: Host, on-lapse: block, key-header: webhook-id, settle: /outcome, settle-header: X-Secret, settle-header-file: /dev/null, unknown: [500], same: [a, b.c], same-within: 1m, same-then: refuse, errors: problem, cancel: no}
`

func yes() *bool { b := true; return &b }

func TestEverySettingOfARouteIsTaken(t *testing.T) {
	c, err := parseServe(t, everySetting)
	if err != nil {
		t.Fatal(err)
	}
	want := gateway.Route{Path: "/orders/{id:[0-9]+}/capture", Methods: []string{"POST", "PUT"},
		Key: config.KeyRequired, KeyField: "payment.id", OnLapse: "retry",
		TTL: 48 * time.Hour, Lease: 20 * time.Second, Timeout: 90 * time.Second, MaxRequest: 2 << 20, MaxResponse: 4096,
		KeepHeaders: []string{"X-Charge", "x-other"}, Ignore: []string{"sent_at", "null"}, Canonical: yes(),
		Namespace: "authorization,optional-header:X-Account", NotRecorded: []int{409, 418}, Recorded: []int{429}, CORSOrigins: []string{"https://shop.example"}, Settle: config.SettleOff, Wait: 10 * time.Second, Errors: "acp"}
	if len(c.routes) != 2 || !reflect.DeepEqual(c.routes[0].Route, want) {
		t.Errorf("got %+v, want %+v", c.routes, want)
	}
	if r := c.routes[1].Route; r.Path != "/hooks" || r.KeyHeader != "webhook-id" || r.Settle != "/outcome" || r.SettleHeader != "X-Secret" || r.SettleHeaderFile != "/dev/null" || !slices.Equal(r.Unknown, []int{500}) ||
		!slices.Equal(r.Same, []string{"a", "b.c"}) || r.SameWithin != time.Minute || r.SameThen != "refuse" || *r.Cancel {
		t.Errorf("the second route is %+v", r)
	}
	for _, flag := range flagsOf(&gateway.Route{}) {
		if !strings.Contains(everySetting, " "+flag.Name+":") {
			t.Errorf("%s is not tried", flag.Name)
		}
	}
}

func TestEverySettingOfARouteIsChecked(t *testing.T) {
	for _, flag := range flagsOf(&gateway.Route{}) {
		name := flag.Name
		wrong := map[string]string{"": "the value is missing", "null": "the value is missing", "{a: b}": "use a scalar value"}
		switch flag.Target.Interface().(type) {
		case time.Duration:
			maps.Copy(wrong, map[string]string{"soon": `expected duration but got "soon"`, "20": `expected duration but got "20"`, "0s": `a route cannot have the value "0s"`, "[1h]": "use a scalar value"})
		case int64:
			maps.Copy(wrong, map[string]string{"lots": `"lots" is not a size`, "1MB": `"1MB" is not a size`, "0": `a route cannot have the value "0"`, "[1]": "use a scalar value"})
		case []int:
			maps.Copy(wrong, map[string]string{"[x]": `"x" is not a status`, "[2xx]": `"2xx" is not a status`, "[[409]]": "use a scalar value"})
		case []string:
			maps.Copy(wrong, map[string]string{"[{a: b}]": "use a scalar value", "[~]": "use a scalar value"})
		case *bool:
			maps.Copy(wrong, map[string]string{"maybe": "bool value must be true", "[true]": "use a scalar value"})
		default:
			wrong["''"] = `a route cannot have the value ""`
		}
		for value, want := range wrong {
			t.Run(name+": "+value, func(t *testing.T) {
				file := "data-dir: &a x\nroutes:\n- path: /a\n- " + name + ": " + value
				if name != "path" {
					file += "\n  path: /b"
				}
				wantErrors(t, file, "line 4: routes: "+name+": "+want)
			})
		}
		t.Run(name+" twice", func(t *testing.T) {
			value := map[reflect.Type]string{reflect.TypeFor[time.Duration](): "1s", reflect.TypeFor[*bool](): "yes"}[flag.Target.Type()]
			file := "routes:\n- " + name + ": " + cmp.Or(value, "409") + "\n  " + name + ": 410"
			if name != "path" {
				file += "\n  path: /b"
			}
			wantErrors(t, file, "line 3: routes: "+name+" is set twice")
		})
	}
}

// wantErrors checks that serve reports exactly these errors in the file, in this order.
func wantErrors(t *testing.T, file string, want ...string) {
	t.Helper()
	_, err := parseServe(t, file)
	if err == nil {
		t.Fatalf("nothing is wrong in %q, want %q", file, want)
	}
	got := strings.Split(err.Error(), "\n")
	if len(got) != len(want) {
		t.Fatalf("got %q, want %q", got, want)
	}
	for i := range want {
		if !strings.Contains(got[i], want[i]) {
			t.Errorf("got %q, want %q", got[i], want[i])
		}
	}
}

func TestListsOfRoutesAreChecked(t *testing.T) {
	for name, tc := range map[string]struct {
		file string
		want []string
	}{
		"no value":          {"routes:", []string{"line 1: routes: use a list of maps"}},
		"a map":             {"routes: {path: /a}", []string{"line 1: routes: use a list of maps"}},
		"a text":            {"routes: /a", []string{"line 1: routes: use a list of maps"}},
		"a list of texts":   {"routes:\n- /a\n- /b", []string{"line 2: routes: a route is a map with a path", "line 3: routes: a route is a map with a path"}},
		"an empty item":     {"routes:\n-\n", []string{"line 2: routes: a route is a map with a path"}},
		"a route twice":     {"routes:\n- &r {path: /a}\n- *r", []string{"line 3: routes: a route is a map with a path"}},
		"no path":           {"routes:\n- ttl: 1h", []string{"line 2: routes: a route has no path"}},
		"an empty map":      {"routes: [{}]", []string{"line 1: routes: a route has no path"}},
		"unknown setting":   {"routes:\n- path: /a\n  prefix: /b", []string{`line 3: routes: unknown setting "prefix"`}},
		"underscores":       {"routes:\n- path: /a\n  on_lapse: retry", []string{`line 3: routes: unknown setting "on_lapse": settings have the same names as the flags`}},
		"a merge key":       {"routes:\n- &r {path: /a}\n- path: /b\n  <<: *r", []string{`line 4: routes: unknown setting "<<"`}},
		"a list as a name":  {"routes:\n- path: /a\n  [ttl]: 1h", []string{`line 3: routes: unknown setting ""`}},
		"routes twice":      {"routes: []\nroutes: []", []string{"line 2: routes is set twice"}},
		"routes as flags":   {"route: []", []string{`line 1: unknown setting "route"`}},
		"everything at all": {"bogus: 1\nroutes:\n- ttl: x\n  bogus: 2\n- 3\nttl: y", []string{`line 1: unknown setting "bogus"`, "line 3: routes: ttl", `line 4: routes: unknown setting "bogus"`, "line 3: routes: a route has no path", "line 5: routes: a route is", "line 6: ttl"}},
	} {
		t.Run(name, func(t *testing.T) { wantErrors(t, tc.file, tc.want...) })
	}
}

func TestCheckReportsEveryErrorOnALine(t *testing.T) {
	const begin = "gateway-addr: 127.0.0.1:27001\nupstream: http://127.0.0.1:27002\n"
	for name, tc := range map[string]struct {
		file string
		want []string // the path of the file, and then this text
		last string
	}{
		"an empty file":        {"", nil, ": it sets nothing, so a node would start with the defaults"},
		"only a comment":       {"# nothing\n", nil, ": it sets nothing, so a node would start with the defaults"},
		"a good one":           {begin + "routes: [{path: /a}]", nil, ": no mistakes, 1 route"},
		"every setting":        {begin + everySetting, nil, ": no mistakes, 2 routes"},
		"syntax":               {"ttl: 1h\n\ta: b", []string{", line 2: the line is indented with a tab"}, ": 1 error"},
		"a list":               {"- ttl", []string{", line 1: the file must be a map of flag names to values"}, ": 1 error"},
		"a value":              {"ttl: soon", []string{`, line 1: ttl: expected duration but got "soon"`}, ": 1 error"},
		"a limit":              {"\nttl: 1ms", []string{", line 2: --ttl 1ms: use 1s to 720h"}, ": 1 error"},
		"a choice":             {"log-store: paper", []string{`, line 1: log-store: "paper" is not one of wal, bolt`}, ": 1 error"},
		"all of them, sorted":  {"max-body: 1\nlease: x\nttl: 1ms\nbogus: 1", []string{", line 1: --max-body 1: use 1KiB", ", line 2: lease", ", line 3: --ttl 1ms", `, line 4: unknown setting "bogus"`}, ": 4 errors"},
		"a pattern":            {begin + "routes:\n- path: '/{id'\n- path: '/{id:[}'\n- path: a\n- path: /b c", []string{`, line 4: route /{id: path`, `, line 5: route /{id:[}: path`, `, line 6: route a: path "a": begin it with /`, `, line 7: route /b c: path "/b c": " " cannot appear unencoded in a request path`}, ": 4 errors"},
		"a capturing group":    {begin + "routes:\n- path: '/{id:(a|b)}'", []string{`, line 4: route /{id:(a|b)}: path "/{id:(a|b)}": route /{id:(a|b)} contains capture groups`}, ": 1 error"},
		"a method":             {begin + "routes:\n- path: /a\n  methods: [GET, post]", []string{`, line 5: route /a: method "GET": use one or more of POST`, `, line 5: route /a: method "post"`}, ": 2 errors"},
		"settings of a route":  {begin + "routes:\n- path: /a\n  key: perhaps\n  lease: 1ms\n  namespace: x\n  not-recorded: 200\n  keep-headers: Set-Cookie\n  recorded: 200", []string{`, line 5: route /a: key "perhaps"`, ", line 6: route /a: lease 1ms", `, line 7: route /a: namespace "x"`, ", line 8: route /a: not-recorded 200", ", line 9: route /a: keep-headers: Set-Cookie is never recorded", ", line 10: route /a: recorded 200: use statuses from 300", ", line 10: route /a: recorded 200: this status is also listed in not-recorded"}, ": 7 errors"},
		"a route again":        {begin + "routes:\n- path: /a/{x}\n- path: /b\n- path: /a/{y}", []string{", line 6: route /a/{y}: it never matches, because the route in line 4 has the same path and methods"}, ": 1 error"},
		"a route of two":       {begin + "routes:\n- {path: /a, methods: POST}\n- {path: /a, methods: PUT}\n- {path: /a, methods: [PUT, POST]}", []string{", line 6: route /a: it never matches, because the route in line 5"}, ": 1 error"},
		"another method":       {begin + "routes:\n- {path: /a, methods: POST}\n- {path: /a}", nil, ": no mistakes, 2 routes"},
		"routes alone":         {"routes:\n- path: /a", []string{", line 1: routes need --upstream"}, ": 1 error"},
		"refuse by default":    {begin + "gateway-same-then: refuse\nroutes:\n- path: /a\n  same: [id]\n  on-lapse: retry\n  key: required", []string{", line 7: route /a: same-then refuse: some duplicate purchases will not be rejected: with on-lapse: retry"}, ": 1 error"},
		"a duplicate retried":  {begin + "gateway-same: [id]\ngateway-same-then: refuse\ngateway-on-lapse: retry\ngateway-key: required", []string{", line 4"}, ": 1 error"},
		"what flags would add": {"peers: {n2: '127.0.0.1:27012'}", []string{", line 1: peer list does not include this node (n1)"}, ": 1 error"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("ONCED_NODE_ID", "n2") // has no effect on it
			t.Setenv("ONCED_TTL", "1ms")
			t.Setenv("ONCED_TLS", "onced.pem")
			path := writeFile(t, withScope(tc.file))
			var stdout, stderr bytes.Buffer
			err := run(t.Context(), []string{"config", "check", path}, nil, &stdout, &stderr)
			want := tc.want
			if len(want) == 0 {
				want = []string{tc.last}
			} else if err == nil || err.Error() != path+tc.last {
				t.Errorf("got %v, want %q", err, path+tc.last)
			}
			if (err == nil) != (len(tc.want) == 0) || stderr.Len() > 0 {
				t.Errorf("error %v, stderr %q", err, &stderr)
			}
			lines := strings.Split(strings.TrimSuffix(stdout.String(), "\n"), "\n")
			if len(lines) != len(want) {
				t.Fatalf("got %q, want %q", lines, want)
			}
			for i := range want {
				if !strings.HasPrefix(lines[i], path+want[i]) {
					t.Errorf("got %q, want %q", lines[i], path+want[i])
				}
			}
		})
	}
}

// For any file: reading it ends, and each error names the file. If there is no error, it is
// printed as a file with the same settings.
func FuzzConfigFile(f *testing.F) {
	for _, text := range []string{
		"", everySetting, "gateway-addr: 127.0.0.1:27001\nupstream: [http://h]\n" + everySetting, "ttl: 1ms\nbogus: [", "a: *a", "<<: {a: b}",
		"peers: {n1: '127.0.0.1:7001'}\nunique: [a, 'b,c', \"d\\n\"]", "join: 127.0.0.1:27012", "- a", "---\n---\n", "\xff", "routes: [{path: '/{a:(b)}'}]", "? [a]\n: b",
	} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		path := writeFile(t, string(raw))
		alone, err := parseFileOnly("serve", path)
		if err != nil {
			t.Fatal(err)
		}
		serve := &alone.Serve
		wrong := serve.configErrors()
		serve.locate(wrong)
		for _, m := range wrong {
			if !strings.Contains(m.Error(), path) {
				t.Errorf("%v does not name the file", m)
			}
		}
		if len(wrong) > 0 {
			return
		}
		var out bytes.Buffer
		if err := serve.printSettings(&out, nil); err != nil {
			t.Fatal(err)
		}
		copied, err := parseFileOnly("serve", writeFile(t, out.String()))
		again := &copied.Serve
		if err != nil || len(again.wrong) > 0 {
			t.Fatalf("%v, %v in\n%s", err, again.wrong, &out)
		}
		if !reflect.DeepEqual(printable(settings(*again)), printable(settings(*serve))) {
			t.Errorf("got %+v, want %+v, by\n%s", settings(*again), settings(*serve), &out)
		}
	})
}

// printable replaces nil lists by empty ones, since both are printed in the same way.
func printable(c serveCmd) serveCmd {
	var fill func(reflect.Value)
	fill = func(v reflect.Value) {
		for _, f := range v.Fields() {
			switch {
			case f.Kind() == reflect.Struct:
				fill(f)
			case f.Kind() == reflect.Slice && f.CanSet() && f.IsNil():
				f.Set(reflect.MakeSlice(f.Type(), 0, 0))
			}
		}
	}
	fill(reflect.ValueOf(&c).Elem())
	return c
}

func TestARouteOfTheFileKeepsLittleMemory(t *testing.T) {
	const routes = 1000
	file := ofAGateway + "routes:\n"
	for i := range routes {
		file += fmt.Sprintf("  - {path: '/shop%d/{id}/pay', preset: payment}\n", i)
	}
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // empties sync.Pool too
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before := heap()
	parsed, err := parseFileOnly("gateway", writeFile(t, file))
	if each := (heap() - before) / routes; err != nil || len(parsed.Gateway.routes) != routes || each > 6<<10 {
		t.Errorf("a route keeps %d bytes, %v", each, err)
	}
}
