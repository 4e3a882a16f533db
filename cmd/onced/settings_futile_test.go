package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/cmd/onced/internal/console"
)

func checked(t *testing.T, file string) (string, error) {
	t.Helper()
	var out strings.Builder
	err := run(t.Context(), []string{"config", "check", writeFile(t, withScope(file))}, nil, &out, io.Discard)
	return out.String(), err
}

const ofAGateway = "nodes: [n1:8001]\nupstream: http://127.0.0.1:9900\nservice: shop\n"

// TestASettingThatCannotDoWhatWasMeant: config check fails and names the fix, and the gateway does not start.
func TestASettingThatCannotDoWhatWasMeant(t *testing.T) {
	route := func(settings string) string { return "routes: [{path: /a, key: required, " + settings + "}]" }
	for file, want := range map[string]string{
		"routes:\n- {path: '/orders/{id}', key: off}\n- path: /orders/checkout": "line 6: route /orders/checkout: its settings do not apply, as /orders/{id} in line 5",
		"routes: [{path: '/{name}'}, {path: /a, namespace: host}]":              "to keep the existing keys, remove it",
		route("same: ['units[0].id']"):                                          "write units.0.id",
		route("ignore: ['$.items[*].at']"):                                      "write items.*.at",
		route("key-field: 'events.*.id'"):                                       "as in events.0.id",
		route("caller-url: /me, caller-id: $.id"):                               "write id",
		route("same: customer;order"):                                           "write customer,order",
		route("same: ['query:dry_run=true']"):                                   "as in query:dry_run",
		route("ignore: ['query:ts']"):                                           "only body fields are supported here",
		route("same: [id], key-field: id"):                                      "contains the idempotency key",
		route("same: [a], ignore: [a.at]"):                                      "list only stable fields",
		route("same: [\"a\\u200b\"]"):                                           "an invisible character (U+200B)",
		route("key-header: HTTP_X_KEY"):                                         "write X-Key",
		route("key-header: Authorization"):                                      "use the header in which clients send their key",
		route("keep-headers: [X-*]"):                                            "list each header",
		route("cors-origins: ['https://*.a.b']"):                                "list each origin",
		route("settle: '/$TENANT/outcome'"):                                     "$TENANT is not expanded",
		"routes: [{path: /a, key: off, same: a}]":                               "no effect with key off",
		"routes: [{path: '/a/{id:int}'}]":                                       "write {id}",
		"routes: [{path: '/a/{path...}'}]":                                      "write {rest:.*}",
		"routes: [{path: '/a/.*'}]":                                             "put a regular expression into a variable",
		"routes: [{path: '/api*'}]":                                             "put a regular expression into a variable",
		"same-then: refuse":                                                     "--same-then has no effect without same",
		"namespace: header:X-Request-Id":                                        "a retry may have a different value",
		"namespace: header:Idempotency-Key":                                     "carries the idempotency key",
		"namespace: optional-header:Host":                                       "write host",
		"upstream-health: /$(APP)/up":                                           "$(APP) is not expanded",
		"token-file: '{{ dir }}/token'":                                         "{{ dir }} is not expanded",
		"tls: $certs/ca.pem":                                                    "$certs is not expanded",
	} {
		if out, err := checked(t, ofAGateway+file); err == nil || strings.Count(out, "\n") != 1 || !strings.Contains(out, want) {
			t.Errorf("%s: %v: %swant %s", file, err, out, want)
		}
		c := parseGateway(t, ofAGateway+file)
		if warnings, err := c.splitErrors(c.configErrors()); err == nil || !strings.Contains(err.Error(), want) || len(warnings) > 0 {
			t.Errorf("%s: a start has the error %v, and the warnings %v", file, err, warnings)
		}
	}
}

// TestARiskySettingThatMayBeMeant: config check fails, and a start only warns.
func TestARiskySettingThatMayBeMeant(t *testing.T) {
	for file, want := range map[string]string{
		"ttl: 5s":                         "a retry that comes later runs again",
		"routes: [{path: /a, ttl: 5s}]":   "a retry that comes later runs again",
		"settle: /outcome":                "for all paths",
		"routes: [{path: /a, same: [a]}]": "same needs key: required",
		"namespace: header:X-Real-IP":     "address may change",
		"ignore: sent at":                 "write sent,at",
	} {
		if out, err := checked(t, ofAGateway+file); err == nil || !strings.Contains(out, want) {
			t.Errorf("%s: %v: %swant %s", file, err, out, want)
		}
		c := parseGateway(t, ofAGateway+file)
		if warnings, err := c.splitErrors(c.configErrors()); err != nil || len(warnings) != 1 {
			t.Errorf("%s: a start has the error %v, and the warnings %v", file, err, warnings)
		}
	}
}

func TestAPlaceholderInTheDataDirectoryStopsOnlyANewNode(t *testing.T) {
	t.Chdir(t.TempDir())
	c, _ := parseServe(t, "data-dir: ${DATA}")
	if _, err := c.splitErrors(c.configErrors()); err == nil {
		t.Error("a new node starts")
	}
	if err := os.MkdirAll("${DATA}/store", 0o700); err != nil {
		t.Fatal(err)
	}
	if warnings, err := c.splitErrors(c.configErrors()); err != nil || len(warnings) != 1 {
		t.Errorf("a node with data has the error %v, and the warnings %v", err, warnings)
	}
}

func TestConfigCheckExplains(t *testing.T) {
	for file, want := range map[string]string{
		"data-dir: ${HOME}/onced":                    "${HOME} is not expanded, so the node uses a directory with that literal name",
		"data-dir: '%DATA%'":                         "%DATA% is not expanded",
		"raft-advertise: $(POD_NAME).onced:7001":     "$(POD_NAME) is not expanded",
		"unique:\n- email, phone":                    "write email,phone",
		"unique: [" + strings.Repeat("a", 256) + "]": "use up to 255 bytes",
		"unique: ['$.cards[0].id']":                  "write cards.0.id",
		ofAGateway + "ignore: ['.items[].at']":       "write items.*.at",
		"peers:\n\tn1: 127.0.0.1:7001":               "line 2: the line is indented with a tab",
		"node-id: n1\nttl:\u00a024h":                 "line 2: the line contains a no-break space (U+00A0)",
		"node-id: n1\n\u00a0\u00a0ttl: 24h # \t ü":   "line 2: the line contains a no-break space (U+00A0)",
	} {
		if out, err := checked(t, file); err == nil || strings.Count(out, "\n") != 1 || !strings.Contains(out, want) {
			t.Errorf("%s: %v: %swant %s", file, err, out, want)
		}
	}
}

func TestAFileThatIsNotThereIsAHint(t *testing.T) {
	there := writeFile(t, "")
	out, err := checked(t, ofAGateway+"tls: "+there+"\ntoken-file: "+there+".token")
	if err != nil || strings.Count(out, "hint") != 1 || !strings.Contains(out, "line 5: hint: --token-file") || !strings.Contains(out, "no mistakes") {
		t.Errorf("%v: %s", err, out)
	}
}

func TestDaysSizesOfKubernetesAndClassesOfStatuses(t *testing.T) {
	c, err := parseServe(t, "ttl: 3d\nmax-store: 20Gi\ngateway-not-recorded: [401, 3xx, 502]")
	if err != nil || c.Default.TTL != 72*time.Hour || c.MaxStore != 20<<30 || len(c.Default.NotRecorded) != 102 {
		t.Fatalf("%v: %v, %d, %v", err, c.Default.TTL, c.MaxStore, c.Default.NotRecorded)
	}
	if got := asYAML(c.find("gateway-not-recorded")); got != "[401, 3xx, 502]" {
		t.Errorf("it is printed as %s", got)
	}
}

// TestTheWorkForRoutesGrowsWithTheirNumber counts allocations, which do not depend on the machine.
func TestTheWorkForRoutesGrowsWithTheirNumber(t *testing.T) {
	work := func(routes int) float64 {
		file := ofAGateway + "routes:\n"
		for i := range routes {
			file += fmt.Sprintf("- path: /{tenant}/thing%d/{id}\n", i)
		}
		c := parseGateway(t, file)
		return testing.AllocsPerRun(1, func() { c.configErrors() })
	}
	if few, many := work(20), work(200); many > 12*few {
		t.Errorf("20 routes take %v allocations, and 200 take %v", few, many)
	}
}

func TestASignalEndsTheReadingOfSettings(t *testing.T) {
	t.Parallel()
	for _, command := range []string{"config check", "gateway --config"} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			pipe := filepath.Join(t.TempDir(), "onced.yaml")
			if err := syscall.Mkfifo(pipe, 0o600); err != nil {
				t.Fatal(err)
			}
			ctx, signal := context.WithCancel(t.Context())
			defer signal()
			ended := make(chan error, 1)
			go func() { ended <- run(ctx, append(strings.Fields(command), pipe), nil, io.Discard, io.Discard) }()
			w, err := os.OpenFile(pipe, os.O_WRONLY, 0) // returns when the command reads
			if err != nil {
				t.Fatal(err)
			}
			defer w.Close()
			signal()
			if err := <-ended; !errors.Is(err, console.ErrInterrupted) {
				t.Error(err)
			}
			_, _ = w.WriteString(ofAGateway) // so that the abandoned goroutine ends
		})
	}
}

// TestTheRouteForWebhooks uses the route of docs/gateway/routes.md. One event goes to several endpoints.
func TestTheRouteForWebhooks(t *testing.T) {
	t.Parallel()
	s := startShop(t, "ucp")
	for _, block := range yamlOf(t, "../../docs/gateway/routes.md") {
		if strings.Contains(block, "/webhooks/stripe") {
			s.configure(strings.Replace(block, "/webhooks/stripe", "/webhooks/{endpoint}", 1))
		}
	}
	deliver := func(endpoint, event string, want int) {
		t.Helper()
		res, err := s.service.Client().Post(s.url+"/webhooks/"+endpoint, "application/json", strings.NewReader(`{"id":"`+event+`"}`))
		if err != nil {
			t.Fatal(err)
		}
		if res.Body.Close(); res.StatusCode != want {
			t.Errorf("%s at %s: %d, want %d", event, endpoint, res.StatusCode, want)
		}
	}
	for range 2 {
		for _, endpoint := range []string{"stripe", "billing", "stripe?version=old", "stripe?version=new"} {
			deliver(endpoint, "evt_1", 201)
		}
	}
	if n := s.placed(); n != 4 {
		t.Errorf("four endpoints got the event %d times", n)
	}
	for _, status := range []int{300, 301, 405, 410, 419, 500} {
		s.setHandler(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })
		deliver("stripe", "evt_2", status)
	}
	s.setHandler(nil)
	deliver("stripe", "evt_2", 201)
}
