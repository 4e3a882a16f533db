package system

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/released"
)

// The cluster has two fields that read as expressions. Its data really has the name a+b.
func TestResourcesOf019GainTheNewFeaturesWithTheLastNode(t *testing.T) {
	t.Parallel()
	released.Need(t)
	built(t, smallGenerations)
	c := newProcesses(t, 3, "--unique", "lower(name),a+b")
	c.binary = ofRelease(released.Named("0.19.0"))
	for i := range c.nodes {
		c.start(i)
	}
	c.awaitReady()
	idOf := func(r response) string { return strings.Split(r.body, `"`)[3] }
	wants := func(status int, r response) response {
		t.Helper()
		if r.status != status {
			t.Errorf("got %+v, want %d", r, status)
		}
		return r
	}
	create := func(i int, key, rest string) response {
		return c.call(i, "POST", "/create", fmt.Sprintf(`{"idempotencyKey":%q,%s}`, key, rest))
	}
	users := kept{}
	for key, data := range map[string]string{"ann": `{"name":"Ann"}`, "literal": `{"a+b":1,"a":1,"b":1}`, "deleted": `1`, "copied": `2`} {
		users[key] = told{data, c.mustCreate(0, key, data)}
	}
	wants(http.StatusNoContent, c.call(0, "DELETE", "/resources/"+idOf(users["copied"].first), ""))
	replace := `"data":{"name":"ANN"},"replaces":"` + idOf(users["ann"].first) + `"`

	for i := range c.nodes {
		if i > 0 { // node 0 is upgraded, and the last is not
			wants(http.StatusConflict, create(0, "replace", replace))
			wants(http.StatusConflict, create(0, "hold", `"data":1,"expires_in":"1h"`))
			wants(http.StatusConflict, c.call(0, "GET", "/resources", "", "Prefer", "wait=1"))
			wants(http.StatusConflict, c.call(0, "POST", "/v1/unique", `{"field":"event+seat"}`))
			wants(http.StatusConflict, c.call(0, "POST", "/v1/unique", `{"field":"c+d","force":true}`))
		}
		c.client.CloseIdleConnections()
		under := c.load(2, c.others(i)...)
		under.awaitMore(20)
		c.replace(i, smallGenerations)
		if i == len(c.nodes)-1 { // the load also covers the change of level
			c.awaitLevel(int(fsm.FollowLevel))
		}
		under.awaitMore(20)
		under.end()
		under.noFailures()
		defer under.allStand()
	}

	c.must("unique", "add", "lower(name)") // waits for the build
	wants(http.StatusConflict, create(1, "twin", `"data":{"name":"aNN"}`))
	wants(http.StatusConflict, create(1, "literal-twin", `"data":{"a+b":1}`))
	wants(http.StatusCreated, create(1, "pair", `"data":{"a":1,"b":1}`))
	lines := strings.Split(strings.TrimSpace(c.must("resource", "list")), "\n")
	var last struct{ ID string }
	orFatal(t, json.Unmarshal([]byte(lines[len(lines)-1]), &last))
	successor := wants(http.StatusCreated, create(2, "replace", replace))
	if page := c.call(0, "GET", "/resources?after="+last.ID, "", "Prefer", "wait=30"); page.body != `{"resources":[`+successor.body+`]}` {
		t.Errorf("after the last id comes %+v, want %s", page, successor.body)
	}
	deleted := "/resources/" + idOf(users["deleted"].first)
	wants(http.StatusNoContent, c.call(1, "DELETE", deleted, ""))
	for key, user := range users {
		if again := c.mustCreate(2, key, user.data); again.body != user.first.body {
			t.Errorf("the retry of %s gets %s, want %s", key, again.body, user.first.body)
		}
	}
	for range 2 {
		if r := c.call(1, "DELETE", deleted+"?erase=true", ""); r.status != http.StatusNoContent && !strings.Contains(r.body, "until it has caught up") {
			t.Errorf("the erase gets %+v", r)
		}
	}
	wants(http.StatusGone, create(1, "deleted", `"data":1`))
	wants(http.StatusNotFound, c.call(1, "DELETE", "/resources/"+idOf(users["copied"].first)+"?erase=true", ""))
	c.agree()
}
