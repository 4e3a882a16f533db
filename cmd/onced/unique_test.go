package main

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/onced/onced/api"
)

// creates stores a resource with this data, and returns its id.
func (r *resourceRig) creates(key, data string) string {
	r.Helper()
	w := httptest.NewRecorder()
	r.api.ServeHTTP(w, httptest.NewRequest("POST", "/create", strings.NewReader(`{"idempotencyKey":"`+key+`","data":`+data+`}`)))
	var created struct{ ID string }
	if err := json.Unmarshal(w.Body.Bytes(), &created); err != nil || created.ID == "" {
		r.Fatalf("create %s: %s", key, w.Body)
	}
	return created.ID
}

// says runs a command, whose standard output, standard error and error must have these texts, or be empty for "".
func (r *resourceRig) says(line, stdout, stderr, failure string) string {
	r.Helper()
	gotOut, gotErr, err := operate(r.T, nil, strings.Fields(line+" --addr "+r.addr)...)
	has := func(got, want string) bool { return strings.Contains(got, want) && (got == "") == (want == "") }
	if !has(gotOut, stdout) || !has(gotErr, stderr) || !has(strings.TrimPrefix(fmt.Sprint(err), "<nil>"), failure) {
		r.Errorf("%s: stdout %q, stderr %q, error %v", line, gotOut, gotErr, err)
	}
	return gotOut
}

func TestAUniqueFieldIsManagedByCommands(t *testing.T) {
	r := newResourceRig(t)
	first, second := r.creates("a", `{"a/b":1}`), r.creates("b", `{"a/b":1}`)
	r.says("unique add a/b", `The unique field "a/b" is complete, and covers 2 resources.`, "has 1 duplicate from before", "")
	r.says("status", `unique fields "a/b" (complete), "email" (complete).`, "onced unique duplicates a/b", "")
	var listed api.Duplicate
	if err := json.Unmarshal([]byte(r.says("unique duplicates a/b", "duplicate_of", "", "")), &listed); err != nil || listed != (api.Duplicate{Namespace: "default", ID: second, Of: first}) {
		t.Errorf("the duplicate is %v: %v", listed, err)
	}
	r.succeeds("delete "+first, "")
	r.says("unique duplicates a/b", "", "no duplicates", "")
	r.says("unique add a/b", "covers 1 resource.", "", "")

	r.says("unique remove email", "", "", "n1 runs with --unique email")
	r.says("unique remove ab", "", "", "use one of the unique fields: a/b, email")
	r.says("unique remove a/b --no-wait", "no longer unique", "", "")
	r.says("unique add a/b", "is complete", "", "") // after the removal has ended
	r.says("unique remove a/b", "no longer unique", "", "")
	r.says("status", `unique fields "email" (complete).`, "onced unique remove email", "")

	r.says("unique add user[email]", "", "", "write user.email")
	r.says("unique add user[email] --force", "is complete", "onced unique remove 'user[email]'", "")
}

func TestAnExpressionIsAddedAndSearched(t *testing.T) {
	r := newResourceRig(t)
	id := r.creates("a", `{"event":"Gala, late","seat":"A7"}`)
	r.says("unique add lower(event)+seat", "covers 1 resource.", "", "")
	if found, _, err := operate(t, nil, "resource", "find", "lower(event)+seat", "GALA, late", "A7", "--addr", r.addr); err != nil || !strings.Contains(found, id) {
		t.Errorf("it finds %s: %v", found, err)
	}
	r.fails("find lower(event)+seat gala A8", `"gala" "A8"`)
	r.fails("find lower(event)+seat gala", "bad-request")
	r.says("unique duplicates lower(event)+seat", "", "no duplicates", "")
	r.says("unique remove lower(event)+seat", "no longer unique", "", "")
	r.says("unique add event,seat", "", "", "event+seat")
}

func TestAddingAFieldThatNoResourceHasWarns(t *testing.T) {
	r := newResourceRig(t)
	r.says("unique add phone", "covers 0 resources", "", "") // an empty store says nothing about the path
	r.says("unique add data.email", "covers 0 resources", "you probably mean email", "")
	r.creates("a", `{"tickets":[{"seat":"A1"}]}`)
	r.says("unique add tickets.seat", "is complete", "", "")
	for range 2 { // also once the field is complete
		r.says("unique add seat", "is complete", `No stored resource has a value in the unique field "seat"`, "")
	}
	r.says("status", `"seat" (complete)`, `a value in the unique field "seat"`, "")
}

func TestAStuckBuildFailsItsCommands(t *testing.T) {
	r := newResourceRig(t)
	var numbers []string
	for n := range 10_001 {
		numbers = append(numbers, fmt.Sprint(n))
	}
	obstacle := r.creates("large", `{"n":[`+strings.Join(numbers, ",")+`]}`)
	r.says("unique add n.*", "", "", "stuck at the resource "+obstacle)
	r.says("unique add n.* --no-wait", "is being built", "", "")
	r.says("status", `"n.*" (building, 0 of 1 resources)`, "stuck at the resource "+obstacle, "")
	r.says("unique duplicates n.*", "", "", "the list is incomplete")

	metrics := httptest.NewRecorder()
	r.api.ServeHTTP(metrics, httptest.NewRequest("GET", "/metrics", nil))
	for _, want := range []string{`onced_unique_field{field="n.*",state="building"} 1`, `onced_unique_indexed{field="email"} 1`, `onced_unique_duplicates{field="n.*"} 0`} {
		if !strings.Contains(metrics.Body.String(), want) {
			t.Errorf("the metrics lack %s", want)
		}
	}
}
