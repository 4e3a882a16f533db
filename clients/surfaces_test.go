package clients

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

// surfaces are the ways to run work once in Go. They must pass the same cases as the clients for
// other languages.
var surfaces = []string{"do", "middleware", "gateway"}

func surface(name, dir string) language {
	return language{name: name, dir: dir, command: []string{dir + "/worker"}, config: map[string]any{"surface": name}}
}

func buildSurfaces(dir string) error {
	_, err := execute(".", nil, "go", "build", "-o", dir+"/worker", "testdata/worker.go")
	return err
}

// responses are statuses of a service, and how often the work runs if a request is sent twice.
var responses = map[int]int{
	201: 1, 301: 1, 302: 1, 303: 1, 400: 1, 402: 1, 409: 1, 422: 1, 500: 1, 502: 1, 503: 1, // it is recorded
	307: 2, 308: 2, 421: 2, 425: 2, 429: 2, // the key is free
}

// testSurfaces runs the cases of the clients for other languages, and more that only apply to
// services.
func testSurfaces(t *testing.T, c *cluster, dir string) {
	for _, name := range surfaces {
		l := surface(name, dir)
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			first, second := l.start(t, c, nil), l.start(t, c, nil)
			for _, tc := range cases {
				if tc.name == "misuse" || slices.ContainsFunc(tc.calls, func(s sequel) bool { return s.does["misfit"] != nil }) {
					continue // Go checks types at compile time
				}
				if name != "do" && slices.ContainsFunc(tc.calls, func(s sequel) bool { return s.options["settle"] != nil }) {
					continue // here a service is asked, as other tests show
				}
				for n, s := range tc.calls {
					[]*worker{first, second}[n%2].once(name+"/"+strings.ReplaceAll(tc.name, " ", "-"), s.options, s.does).wants(s.reports...)
				}
			}
			working := first.once(name+"/held", options{"lease": "3s"}, none)
			working.wants("began 1")
			second.once(name+"/held", options{"wait": "1s"}, none).wants("threw InProgress in-progress")
			waiting := second.once(name+"/held", nil, none)
			working.finish(value)
			working.wants("returned " + encode(value["value"]))
			waiting.wants("returned " + encode(value["value"]))
			if name != "gateway" { // it has another API, and its own tests
				testLostOutcome(t, l, c)
			}
			if name == "do" {
				return
			}
			for status, runs := range responses {
				key, does := fmt.Sprint(name, "/", status), outcome{"status": status}
				first.once(key, nil, does).wants("began 1", fmt.Sprint("returned ", status))
				if runs == 2 {
					second.once(key, nil, does).wants("began 1", fmt.Sprint("returned ", status))
				} else {
					second.once(key, nil, none).wants(fmt.Sprint("returned ", status))
				}
			}
			first.once(name+"/408", nil, outcome{"status": 408}).wants("began 1", "threw OutcomeUnknown outcome-unknown")
			second.once(name+"/408", nil, none).wants("threw OutcomeUnknown outcome-unknown")
		})
	}
}

// testLostOutcome stops the cluster when the work has been done, for longer than a call waits.
func testLostOutcome(t *testing.T, l language, c *cluster) {
	node, mend := c.faulty(t, map[string]fault{"complete": {requestLost, always}})
	away := l.start(t, c, map[string]any{"nodes": []string{node}, "timeout": "1s"})
	away.once(l.name+"/outage", nil, value).wants("began 1", "threw OutcomeUnknown outcome-unknown")
	mend()
	other := l.start(t, c, nil)
	var e event
	eventually.True(t, "the result to be recorded", func() bool {
		e = other.once(l.name+"/outage", nil, none).next()
		return e.Name == ""
	})
	if want := "returned " + encode(value["value"]); e.String() != want {
		t.Errorf("after the outage a call got %s, want %s", e, want)
	}
}
