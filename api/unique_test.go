package api

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/internal/tests/virtual"
)

// liveCluster is three real nodes with their APIs, in virtual time. A step of a build indexes two resources.
type liveCluster struct {
	*testing.T
	configs []cluster.Config
	nodes   []*cluster.Node
	apis    []http.Handler
}

// startLive starts the nodes. flags has the --unique of each.
func startLive(t *testing.T, flags ...[]string) *liveCluster {
	c := &liveCluster{T: t, configs: inprocess.Configs(t, 3), nodes: make([]*cluster.Node, 3), apis: make([]http.Handler, 3)}
	flags = append(flags, nil, nil, nil)
	for i := range c.nodes {
		c.configs[i].UniqueStep = 2
		c.open(i, flags[i]...)
	}
	t.Cleanup(func() {
		for _, node := range c.nodes {
			inprocess.Close(t, node)
		}
	})
	for _, node := range c.nodes {
		inprocess.AwaitReady(t, node)
	}
	return c
}

func (c *liveCluster) open(i int, unique ...string) {
	c.configs[i].Unique = unique
	c.nodes[i] = inprocess.Open(c, c.configs[i])
	c.apis[i] = New(Config{Cluster: c.nodes[i], Log: c.configs[i].Log})
}

func (c *liveCluster) restart(i int, unique ...string) {
	inprocess.Close(c, c.nodes[i])
	c.open(i, unique...)
	inprocess.AwaitReady(c, c.nodes[i])
}

func (c *liveCluster) call(i int, method, path, body string) (status int, text string) {
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(c.Context(), method, path, strings.NewReader(body))
	r.Header.Set("Content-Type", jsonType)
	c.apis[i].ServeHTTP(w, r)
	return w.Code, w.Body.String()
}

// wants makes a call at node i, whose response must have this status and these texts. It returns the id in the response.
func (c *liveCluster) wants(i int, method, path, body string, want int, texts ...string) (id string) {
	c.Helper()
	status, text := c.call(i, method, path, body)
	if status != want || slices.ContainsFunc(texts, func(part string) bool { return !strings.Contains(text, part) }) {
		c.Errorf("%s %s %.60s at n%d: got %d %.400s, want %d with %q", method, path, body, i+1, status, text, want, texts)
	}
	var created struct{ ID string }
	_ = json.Unmarshal([]byte(text), &created) // other responses have no id
	return created.ID
}

func createBody(key, data string) string {
	return `{"idempotencyKey":"` + key + `","data":` + data + `}`
}

func (c *liveCluster) creates(i int, key, data string, want int, texts ...string) (id string) {
	c.Helper()
	return c.wants(i, "POST", "/create", createBody(key, data), want, texts...)
}

// awaitState waits until all nodes show a field in this state, or "" for none.
func (c *liveCluster) awaitState(field, want string) {
	c.Helper()
	for _, node := range c.nodes {
		eventually.True(c, field+" to be "+want, func() bool {
			for _, u := range status.UniqueFieldsOf(node.Meta()) {
				if u.Field == field {
					return u.State == want
				}
			}
			return want == ""
		})
	}
}

// seats returns data with the values from first to last in the field tickets.seat.
func seats(first, last int) string {
	var all []string
	for seat := first; seat <= last; seat++ {
		all = append(all, fmt.Sprintf(`{"seat":%d}`, seat))
	}
	return `{"tickets":[` + strings.Join(all, ",") + `]}`
}

func TestTheFlagOfOneNodeHoldsAtEveryNodeUntilTheFieldIsRemoved(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const ann = `{"email":"ann@example.com"}`
		c := startLive(t, nil, []string{"email"})
		id := c.creates(0, "first", ann, 201)
		for i := range c.nodes {
			c.creates(i, fmt.Sprint("again", i), ann, 409, `"field":"email"`, id)
			c.wants(i, "GET", "/resources?unique=email&value=ann@example.com", "", 200, id)
			c.wants(i, "GET", "/v1/cluster", "", 200, `"unique":["email"]`, `{"field":"email","state":"complete","indexed":1,"duplicates":0}`)
			c.wants(i, "DELETE", "/v1/unique/email", "", 409, "n2 runs with --unique email")
		}
		c.restart(1)
		c.creates(1, "without-flag", ann, 409)
		c.wants(0, "DELETE", "/v1/unique/mail", "", 404, "use one of the unique fields: email")
		c.wants(0, "DELETE", "/v1/unique/email", "", 204)
		c.creates(2, "removed", ann, 201)
		c.wants(1, "GET", "/resources?unique=email&value=x", "", 400, "onced unique add")
		c.awaitState("email", "")
		if has, err := c.nodes[0].HasEntries("email"); has || err != nil {
			t.Errorf("entries are left: %v", err)
		}
	})
}

func TestALateFieldCoversOlderResourcesAndListsTheirDuplicates(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := startLive(t)
		var ids []string
		for i := range 9 {
			ids = append(ids, c.creates(i%3, fmt.Sprint("old", i), fmt.Sprintf(`{"n":%d}`, i%7), 201))
		}
		c.wants(0, "POST", "/create?namespace=other", createBody("old0", `{"n":0}`), 201)
		c.wants(1, "POST", "/v1/unique", `{"field":"n"}`, 202, `"field":"n"`)
		c.awaitState("n", "complete")
		c.wants(2, "POST", "/v1/unique", `{"field":"n"}`, 202, `"state":"complete"`, `"duplicates":2`)

		var listed []Duplicate
		for after, more := "", true; more && len(listed) < 9; more = after != "" {
			var page DuplicatePage
			if _, text := c.call(2, "GET", "/v1/unique/n/duplicates?limit=1&after="+after, ""); json.Unmarshal([]byte(text), &page) != nil || !page.Complete {
				t.Fatal(text)
			}
			listed, after = append(listed, page.Duplicates...), page.Next
		}
		if len(listed) != 2 || !slices.Contains(listed, Duplicate{protocol.DefaultNamespace, ids[7], ids[0]}) || !slices.Contains(listed, Duplicate{protocol.DefaultNamespace, ids[8], ids[1]}) {
			t.Errorf("the duplicates are %v", listed)
		}
		c.wants(0, "GET", "/v1/unique/n/duplicates?after=null", "", 400, "next")
		c.wants(0, "GET", "/v1/unique/m/duplicates", "", 404)

		for _, owner := range []string{ids[0], ids[7]} {
			c.creates(1, "before-"+owner, `{"n":0.0}`, 409, owner)
			c.wants(2, "GET", "/resources?unique=n&value=0", "", 200, owner)
			c.wants(0, "DELETE", "/resources/"+owner, "", 204)
		}
		c.wants(2, "GET", "/resources?unique=n&value=0", "", 200, `"resources":[]`)
		c.creates(1, "free", `{"n":0}`, 201)
	})
}

// A resource with too many values keeps the build from ending, for as long as the test needs.
func TestWhileAFieldIsBuilt(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := startLive(t)
		indexed, obstacle := c.creates(0, "indexed", seats(1, 1), 201), c.creates(0, "obstacle", seats(100, 10_100), 201)
		later := c.creates(0, "later", seats(2, 2), 201)
		c.restart(0, "tickets.seat")
		eventually.True(t, "the build to be stuck", func() bool { return c.nodes[0].Meta().UniqueField("tickets.seat").GetStuck() })
		c.wants(0, "GET", "/v1/cluster", "", 200, `"state":"building"`, `"stuck_at":{"namespace":"default","id":"`+obstacle+`"}`)

		startedAt := time.Now()
		c.creates(0, "held", seats(2, 2), 503, `tickets.seat`, "covers 1 of 3 resources")
		if took := time.Since(startedAt); took < time.Second || took > 2*time.Second {
			t.Errorf("the create was held for %v", took)
		}
		c.creates(0, "no-value", `{}`, 201)
		c.creates(0, "later", seats(2, 2), 201, later)
		c.creates(0, "later", seats(3, 3), 422)
		c.creates(1, "without-flag", seats(3, 3), 201)
		c.creates(1, "known", seats(1, 1), 409, indexed)
		c.wants(1, "GET", "/resources?unique=tickets.seat&value=1", "", 200, indexed)
		c.wants(1, "GET", "/resources?unique=tickets.seat&value=2", "", 503, "tickets.seat")

		for i := range c.nodes { // every leader continues at the cursor
			c.restart(i, c.configs[i].Unique...)
		}
		var waiting sync.WaitGroup
		waiting.Go(func() { c.creates(0, "held", seats(2, 2), 409, later) })
		waiting.Go(func() { c.wants(1, "GET", "/resources?unique=tickets.seat&value=2", "", 200, later) })
		c.wants(2, "DELETE", "/resources/"+obstacle, "", 204)
		waiting.Wait()
	})
}

// interruptedSearch is a node that runs meanwhile once, after a search has read the index.
type interruptedSearch struct {
	*cluster.Node
	meanwhile func()
}

func (n interruptedSearch) Owners(namespace string, u *fsm.Unique) ([]string, error) {
	defer n.meanwhile()
	return n.Node.Owners(namespace, u)
}

func TestASearchFindsTheLastOwnerWhileTheOthersAreDeleted(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := startLive(t)
		var ids []string
		for _, key := range []string{"a", "b", "c"} {
			ids = append(ids, c.creates(0, key, `{"email":"ann"}`, 201))
		}
		slices.Sort(ids) // the order of the build
		c.wants(0, "POST", "/v1/unique", `{"field":"email"}`, 202)
		c.awaitState("email", "complete")
		c.apis[1] = New(Config{Log: c.configs[1].Log, Cluster: interruptedSearch{c.nodes[1], sync.OnceFunc(func() {
			c.wants(1, "DELETE", "/resources/"+ids[0], "", 204)
			c.wants(1, "DELETE", "/resources/"+ids[1], "", 204)
			c.wants(1, "GET", "/resources/"+ids[1], "", 404)
		})}})
		c.wants(1, "GET", "/resources?unique=email&value=ann", "", 200, ids[2])
	})
}

func TestTooManyUniqueValuesAreRefusedExceptInARetry(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := startLive(t)
		body := `{"idempotencyKey":"old","ttl":"2s","data":` + seats(1, 65) + `}`
		old := c.wants(0, "POST", "/create", body, 201)
		c.wants(0, "POST", "/v1/unique", `{"field":"tickets.seat"}`, 202)
		c.awaitState("tickets.seat", "complete")
		time.Sleep(time.Second) // so close to its expiry, a retry goes through the log
		c.wants(1, "POST", "/create", body, 201, old)
		c.creates(1, "new", seats(101, 165), 400, "more than 64 values", "tickets.seat")
		c.creates(1, "new", seats(101, 164), 201)
		c.creates(2, "last-of-new", seats(164, 164), 409)
		c.creates(2, "last-of-old", seats(65, 65), 409, old)
		c.wants(2, "DELETE", "/resources/"+old, "", 204)
		c.creates(2, "free", seats(2, 65), 201)
	})
}

func TestCreatesAndDeletesDoNotNoticeThatFieldsChange(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := startLive(t)
		var callers sync.WaitGroup
		for caller := range 6 {
			callers.Go(func() {
				for i := range 40 {
					id := c.creates(caller%3, fmt.Sprint(caller, "-", i), fmt.Sprintf(`{"a":"%d-%d"}`, caller, i), 201)
					if i%2 == 1 {
						c.wants(caller%3, "DELETE", "/resources/"+id, "", 204)
					}
				}
			})
		}
		for i := range 8 {
			c.wants(i%3, "POST", "/v1/unique", fmt.Sprintf(`{"field":"%c"}`, 'h'-i), 202)
		}
		callers.Wait()
		c.awaitState("a", "complete")
		for caller := range 6 {
			for i := range 40 {
				c.creates(i%3, fmt.Sprint("again-", caller, "-", i), fmt.Sprintf(`{"a":"%d-%d"}`, caller, i), []int{409, 201}[i%2])
			}
		}
	})
}

func TestADoubtfulFieldNeedsForce(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := startLive(t)
		for body, advice := range map[string]string{
			`{}`: "use the path", `{"field":"a\nb","force":true}`: "control characters", `{"field":"user[email]"}`: "write user.email",
			`{"field":"email phone"}`: "each field on its own", `{"field":"email,phone"}`: "each field on its own", `{"field":"email "}`: "ends with a space",
		} {
			c.wants(0, "POST", "/v1/unique", body, 400, advice)
		}
		c.wants(0, "POST", "/v1/unique", `{"field":"user[email]","force":true}`, 202, `"state":"complete"`)
		c.wants(1, "POST", "/v1/unique", `{"field":"user[email]"}`, 202)
		c.wants(1, "POST", "/v1/unique", `{"field":"Order ID"}`, 202)
		c.wants(1, "POST", "/v1/unique", `{"field":"last,first","force":true}`, 202)
		c.creates(2, "a", `{"user[email]":1}`, 201)
		c.creates(2, "b", `{"user[email]":1}`, 409)
		c.wants(0, "GET", "/v1/unique/user%5Bemail%5D/duplicates", "", 200, `"duplicates":[]`)
	})
}

func TestAnErasingDeleteLeavesNoCopyAtAnyNode(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const ann = `{"email":"ann@example.com"}`
		c := startLive(t, []string{"email"})
		id := c.creates(0, "ann", ann, 201)
		c.wants(1, "DELETE", "/resources/"+id+"?erase=yes", "", 400, "erase")
		c.wants(1, "DELETE", "/resources/"+id+"?erase=true", "", 204)
		for i := range c.nodes {
			c.creates(i, "ann", ann, 410)
			c.wants(i, "DELETE", "/resources/"+id+"?erase=true", "", 204) // as after a lost response
		}
		time.Sleep(6 * time.Minute)
		c.wants(2, "DELETE", "/resources/"+id+"?erase=true", "", 204)

		id = c.creates(0, "ann-returns", ann, 201)
		c.wants(1, "DELETE", "/resources/"+id, "", 204)
		c.creates(2, "ann-returns", ann, 201, id)
		c.wants(1, "DELETE", "/resources/"+id+"?erase=true", "", 204)
		for i := range c.nodes {
			c.creates(i, "ann-returns", ann, 410)
		}
	})
}

func TestAFullStoreRefusesACreateInsteadOfHoldingIt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startLive(t)
		c.creates(0, "old", `{"email":"a"}`, 201)
		for i := range c.nodes {
			c.configs[i].MaxStore = 1
			c.restart(i)
		}
		c.restart(0, "email")
		c.creates(0, "new", `{"email":"b"}`, 507)
		c.creates(0, "old", `{"email":"a"}`, 201)
	})
}
