package api

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/getkin/kin-openapi/openapi3filter"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/shed"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/internal/tests/virtual"
)

func init() { openapi3filter.RegisterBodyDecoder(protocol.BatchMedia, openapi3filter.PlainBodyDecoder) }

func createLine(key string, data any) string {
	return fmt.Sprintf(`{"idempotencyKey":%q,"data":%v}`, key, data)
}

func newKeyLines(prefix string, n int) (lines []string) {
	for i := range n {
		lines = append(lines, createLine(fmt.Sprint(prefix, i), i))
	}
	return lines
}

func (s *service) sendBatch(query string, lines ...string) *response {
	s.t.Helper()
	return s.send("POST", protocol.BatchPath+query, strings.Join(lines, "\n")+"\n", "Content-Type", protocol.BatchMedia)
}

// results returns the lines of a 200, ordered by their index.
func (a *response) results() (all []protocol.BatchResult) {
	a.t.Helper()
	for line := range strings.Lines(a.wants(200).wantsHeader("Content-Type", protocol.BatchMedia).body) {
		all = append(all, parseResult(a.t, line))
	}
	slices.SortFunc(all, func(a, b protocol.BatchResult) int { return a.Index - b.Index })
	return all
}

func parseResult(t testing.TB, line string) (result protocol.BatchResult) {
	t.Helper()
	if err := json.Unmarshal([]byte(line), &result); err != nil {
		t.Fatalf("line %q: %v", line, err)
	}
	return result
}

// wantsStatuses checks the lines of a 200. A replay's status is negative.
func (a *response) wantsStatuses(want ...int) []protocol.BatchResult {
	a.t.Helper()
	var got []int
	for _, result := range a.results() {
		if got = append(got, result.Status); result.Replayed {
			got[len(got)-1] *= -1
		}
	}
	if !slices.Equal(got, want) {
		a.t.Fatalf("the statuses are %v, want %v:\n%.2000s", got, want, a.body)
	}
	return a.results()
}

func (s *service) sendAlone(query, line string) protocol.BatchResult {
	s.t.Helper()
	a := s.send("POST", "/create"+query, line)
	return protocol.BatchResult{Status: a.status, Replayed: a.header.Get(protocol.ReplayedHeader) != "", ExpiresAt: a.header.Get(protocol.ExpiresHeader), Body: a.body}
}

var anyID = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f-]{21}`)

// history is what one namespace has got. It names ids by their order, so that two namespaces can be compared.
type history struct {
	query string
	ids   []string
	lines []string
	got   []protocol.BatchResult
}

// fill puts an id in the place of OLD.
func (h *history) fill(line string, choice int) string {
	if len(h.ids) == 0 {
		return line
	}
	return strings.Replace(line, "OLD", h.ids[choice%len(h.ids)], 1)
}

func (h *history) note(line string, result protocol.BatchResult) string {
	h.lines, h.got = append(h.lines, line), append(h.got, result)
	body := anyID.ReplaceAllStringFunc(result.Body, func(id string) string {
		if !slices.Contains(h.ids, id) {
			h.ids = append(h.ids, id)
		}
		return fmt.Sprint("id", slices.Index(h.ids, id))
	})
	return fmt.Sprint(result.Status, result.Replayed, result.ExpiresAt != "", body)
}

func randomLine(r *rand.Rand) string {
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	if r.IntN(12) == 0 {
		return pick(`{"data":1}`, `{"idempotencyKey":"a b","data":1}`, `{"idempotencyKey":"k0"}`, `{"idempotencyKey":"k1","data":{"a":1,"a":2}}`, `{"idempotencyKey":`, `7`,
			"{\"idempotencyKey\":\"k2\",\"data\":\"\xff\"}", `{"idempotencyKey":"k3","data":1,"ttl":"0s"}`, `{"idempotencyKey":"k4","data":1} {}`, createLine("k5", strings.Repeat("1", 40_000)))
	}
	data := pick(`1`, `12345678901234567890.0`, `{ "b" : "\u00e9\n\\", "a":"ü<`+"\u2028"+`" }`, `"\ud83d"`, `"`+strings.Repeat("x", 20_000)+`"`, fmt.Sprintf(`{"email":"%d"}`, r.IntN(4)), fmt.Sprintf(`{"email":"%d"}`, r.IntN(4)))
	more := pick("", "", "", `,"fingerprint":"f"`, `,"fingerprint":"f"`, `,"ttl":"1h"`, `,"expires_in":"1h"`, `,"replaces":"OLD"`)
	return fmt.Sprintf(`{"idempotencyKey":"k%d","data":%s%s}`, r.IntN(16), data, more)
}

func TestEachLineBehavesAsItWouldAlone(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var apis []*service
		for _, node := range inprocess.Start(t, inprocess.Configs(t, 3)) {
			apis = append(apis, newService(t, func(c *Config) { c.Cluster, c.MaxBody = node, 32<<10 }))
		}
		apis[0].send("POST", "/v1/unique", `{"field":"email"}`)
		time.Sleep(5 * time.Second) // every node learns that the field is built
		for seed := range uint64(40) {
			r := rand.New(rand.NewPCG(seed, 0))
			alone, batched := &history{query: fmt.Sprint("?namespace=a", seed)}, &history{query: fmt.Sprint("?namespace=b", seed)}
			for range 4 {
				var templates, singles, lines []string
				for range 1 + r.IntN(20) {
					template, choice := randomLine(r), r.Int()
					templates, singles, lines = append(templates, template), append(singles, alone.fill(template, choice)), append(lines, batched.fill(template, choice))
				}
				results := apis[r.IntN(3)].sendBatch(batched.query, lines...).results()
				if len(results) != len(lines) {
					t.Fatalf("seed %d: %d lines got %d results", seed, len(lines), len(results))
				}
				for i, result := range results {
					got, want := batched.note(lines[i], result), alone.note(singles[i], apis[r.IntN(3)].sendAlone(alone.query, singles[i]))
					if got != want || result.Index != i {
						t.Fatalf("seed %d: line %d, %.200s, got\n%.300s\nand alone\n%.300s", seed, result.Index, templates[i], got, want)
					}
				}
			}
			// A retry gets the same bytes, also if it comes the other way.
			for i, again := range apis[0].sendBatch(alone.query, alone.lines...).results() {
				for first, again := range map[protocol.BatchResult]protocol.BatchResult{alone.got[i]: again, batched.got[i]: apis[1].sendAlone(batched.query, batched.lines[i])} {
					if recorded := first.Status == 201 || first.Status == 409; recorded && (!again.Replayed || again.Body != first.Body || again.ExpiresAt != first.ExpiresAt) {
						t.Fatalf("seed %d: the retry of %.300v got %.300v", seed, first, again)
					}
				}
			}
		}
	})
}

func TestABatchAsPeopleSaveIt(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		_, apis := serveCluster(t, 1)
		s, a, b := apis[0], createLine("a", 1), createLine("b", 2)
		pretty := s.send("POST", "/create", createLine("pretty", "{\n\t\"a\": 1\r\n}")).wants(201).body
		if got := s.sendBatch("", createLine("pretty", `{"a":1}`)).wantsStatuses(-201)[0]; got.Body != pretty || got.TTL != 86400 && got.TTL != 86399 {
			t.Errorf("a body with line breaks is replayed as %+v", got)
		}
		if got := s.sendBatch("", "\ufeff"+a+"\r", "\r", " \t", b+" \r").wantsStatuses(201, 201); got[1].Index != 3 {
			t.Errorf("the fourth line has the index %d", got[1].Index)
		}
		s.sendBatch("").wantsStatuses()
		s.send("POST", protocol.BatchPath, a+"\n"+b, "Content-Type", protocol.BatchMedia+"; charset=utf-8").wantsStatuses(-201, -201)

		c := createLine("c", 3)
		s.sendBatch("", "[", a+",", c, "]").wantsDetail(400, "bad-request", "JSON Lines")
		s.sendBatch("", "\xff\xfe{\x00").wantsDetail(400, "bad-request", "UTF-16")
		s.send("POST", protocol.BatchPath, c, "Idempotency-Key", "c").wantsDetail(400, "bad-request", "idempotencyKey")
		s.send("POST", protocol.BatchPath, c, "Content-Type", "text/csv").wantsDetail(415, "unsupported-media-type", protocol.BatchMedia)
		s.sendBatch("", slices.Repeat([]string{c}, 1001)...).wantsDetail(413, "too-large", "1000 lines")
		s.sendBatch("", c, strings.Repeat(" ", protocol.MaxBatchBytes)).wantsProblem(413, "too-large")
		s.sendAlone("", c)
		s.sendBatch("", createLine("c", 4), createLine("d", 4)).wantsStatuses(422, 201)
	})
}

func TestAMinimalResultHasWhatARetryGetsBesidesTheData(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		_, apis := serveCluster(t, 3)
		for i, s := range apis {
			data := fmt.Sprintf(`{ "n" : %d.0, "text": "\u00e9 %s" }`, i, strings.Repeat("x", i*20_000))
			line := fmt.Sprintf(`{"idempotencyKey":"k%d", "data": %s , "expires_in":"1h"}`, i, data)
			batch := strings.Join([]string{line, line, "{}"}, "\n")
			got := s.send("POST", protocol.BatchPath, batch, "Content-Type", protocol.BatchMedia, "Prefer", "wait=1, return=minimal").wantsStatuses(201, -201, 400)
			retry := s.sendAlone("", line)
			if got[0].Body != "" || string(protocol.JoinResource(got[0].ID, []byte(data))) != retry.Body || got[0].ExpiresAt != retry.ExpiresAt || got[0].TTL == 0 {
				t.Errorf("the new key got %+v, and its retry %.200v", got[0], retry)
			}
			if got[1].Body != retry.Body || got[1].ID != "" || got[2].Body == "" {
				t.Errorf("the replay got %.200v, and the bad line %+v", got[1], got[2])
			}
		}
	})
}

func TestAnOperatorsBatchMayBeLongerThanOneCreate(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes, _ := serveCluster(t, 1)
		s := newService(t, func(c *Config) { c.Cluster, c.MaxBody = nodes[0], 100 })
		token := "Bearer " + s.send("POST", "/v1/tokens", `{"name":"admin","role":"operator"}`).secret(201)
		s.send("POST", protocol.BatchPath+"?namespace=shop", strings.Join(newKeyLines("k", 4), "\n"), "Content-Type", protocol.BatchMedia, "Authorization", token).wantsStatuses(201, 201, 201, 201)
	})
}

func TestTheLargestBatchesKeepTheirOrder(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes, apis := serveCluster(t, 3)
		limited := newService(t, func(c *Config) { c.Cluster, c.MaxInFlightPerNamespace, c.MaxInFlight = nodes[0], 7, 10 })
		for i, s := range append(apis, limited) {
			lines := newKeyLines(fmt.Sprint(i, "-"), protocol.MaxBatchLines)
			for j := range lines[:300] {
				lines[j] = createLine(fmt.Sprint(i, "-", j), `"`+strings.Repeat("x", 1000)+`"`)
			}
			results := s.sendBatch("", lines...).wantsStatuses(slices.Repeat([]int{201}, len(lines))...)
			if !slices.IsSortedFunc(results, func(a, b protocol.BatchResult) int { return strings.Compare(a.Body, b.Body) }) {
				t.Errorf("node %d: the ids are not in the order of the lines", i)
			}
		}
	})
}

// stream sends a batch as a client that knows other nodes, and returns the response while it is being written.
func (s *service) stream(node *cluster.Node, lines ...string) (*http.Response, *bufio.Scanner) {
	s.t.Helper()
	l, err := virtual.Listen("127.0.0.1:0")
	if err != nil {
		s.t.Fatal(err)
	}
	server := NewHTTPServer(respond.WithFailover(s.handler, node.CutOff))
	go server.Serve(l)
	s.t.Cleanup(func() { server.Close() })
	r, _ := http.NewRequest("POST", "http://"+l.Addr().String()+protocol.BatchPath, strings.NewReader(strings.Join(lines, "\n")))
	r.Header.Set(protocol.FailoverHeader, protocol.FailoverProxy)
	resp, err := virtual.Transport(s.t).RoundTrip(r)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { resp.Body.Close() })
	return resp, bufio.NewScanner(resp.Body)
}

func TestABatchWithoutAQuorum(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var nodes []*cluster.Node
		for _, cfg := range inprocess.Configs(t, 3) {
			nodes = append(nodes, inprocess.Open(t, cfg))
		}
		defer inprocess.Close(t, nodes[0])
		for _, node := range nodes {
			inprocess.AwaitReady(t, node)
		}
		s := newService(t, func(c *Config) { c.Cluster, c.MaxInFlightPerNamespace = nodes[0], 1 }) // so each line is a command
		old := createLine("old", 1)
		s.sendBatch("", old).wantsStatuses(201)
		time.Sleep(time.Second)
		inprocess.Close(t, nodes[1])
		inprocess.Close(t, nodes[2])

		startedAt := time.Now()
		resp, lines := s.stream(nodes[0], append(newKeyLines("new", 50), old)...)
		lines.Scan()
		if first := parseResult(t, lines.Text()); resp.StatusCode != 200 || first.Index != 50 || !first.Replayed || time.Since(startedAt) > 100*time.Millisecond {
			t.Fatalf("after %v, the first line is %+v", time.Since(startedAt), first)
		}
		for range 50 {
			lines.Scan()
			if got := parseResult(t, lines.Text()); got.Status != 503 || got.RetryAfter != 1 || !got.CutOff || time.Since(startedAt) > 5*time.Second {
				t.Fatalf("after %v, a new key gets %+v", time.Since(startedAt), got)
			}
		}
		// Without a replay, a load balancer can still try another node.
		if resp, _ = s.stream(nodes[0], newKeyLines("new", 50)...); resp.StatusCode != http.StatusTooEarly || resp.Header.Get(protocol.CutOffHeader) == "" {
			body, _ := io.ReadAll(resp.Body)
			t.Errorf("new keys alone get %d: %s", resp.StatusCode, body)
		}
	})
}

// hooked is a real node with a step before each Begin, which may fail.
type hooked struct {
	*cluster.Node
	before func(*fsm.Command) error
}

func (h hooked) Replay(*fsm.Command) *fsm.Outcome { return nil } // as shortly before a key expires

func (h hooked) Begin(ctx context.Context, c *fsm.Command, wait time.Duration) (*fsm.Outcome, error) {
	if err := h.before(c); err != nil {
		return nil, err
	}
	return h.Node.Begin(ctx, c, wait)
}

func TestARetryIsServedInABatchThatIsRefusedForItsNewKeys(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes, apis := serveCluster(t, 1)
		old := createLine("old", 1)
		apis[0].sendAlone("", old)
		for status, refusal := range map[int]error{503: &shed.Refusal{RetryAfter: 7 * time.Second}, 507: cluster.ErrFull} {
			s := newService(t, func(c *Config) {
				c.Cluster = hooked{nodes[0], func(c *fsm.Command) error { return map[bool]error{true: refusal}[c.Kind == fsm.Kind_BATCH] }}
			})
			s.sendBatch("", createLine("a", 1), old, createLine("b", 1)).wantsStatuses(status, -201, status)
			if status == 503 {
				s.sendBatch("", newKeyLines("new", 2)...).wantsHeader("Retry-After", "7").wantsProblem(503, "overloaded")
			}
		}
	})
}

func TestAFieldThatIsAddedMeanwhileHoldsForTheBatch(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes, apis := serveCluster(t, 1)
		add := sync.OnceFunc(func() { apis[0].send("POST", "/v1/unique", `{"field":"email"}`) })
		s := newService(t, func(c *Config) { c.Cluster = hooked{nodes[0], func(*fsm.Command) error { add(); return nil }} })
		s.sendBatch("", createLine("a", `{"email":1}`), createLine("b", `{"email":1}`), createLine("c", 1)).wantsStatuses(201, 409, 201)
	})
}

func TestTheCreatesOfABatchCountAgainstNewKeysButNotAgainstRenewals(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes, _ := serveCluster(t, 1)
		release := make(chan struct{})
		s := newService(t, func(c *Config) {
			c.MaxInFlight, c.Cluster = 10, hooked{nodes[0], func(c *fsm.Command) error {
				if c.Kind == fsm.Kind_BATCH {
					<-release
				}
				return nil
			}}
		})
		fence := s.post("claim", "").fence()
		first := make(chan *response)
		go func() { first <- s.sendBatch("", newKeyLines("a", 20)...) }()
		synctest.Wait()
		s.send("POST", "/create", createLine("b", 1)).wantsProblem(503, "overloaded")
		s.post("renew", fmt.Sprintf(`{"fence":%d}`, fence)).wants(200)
		close(release)
		(<-first).wantsStatuses(slices.Repeat([]int{201}, 20)...)
		s.send("POST", "/create", createLine("b", 1)).wants(201)
	})
}

func TestEachLineIsCountedAndLogged(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes, _ := serveCluster(t, 1)
		s := newService(t, func(c *Config) { c.Cluster, c.AccessLog = nodes[0], true })
		s.sendBatch("", createLine("a", 1), createLine("a", 1), createLine("a", 2), "{}").wantsStatuses(201, -201, 422, 400)
		for _, outcome := range []string{"first", "replayed", "key-reused", "key-missing"} {
			if strings.Count(s.log.String(), "outcome="+outcome) != 1 || strings.Count(s.log.String(), "\n") != 4 {
				t.Errorf("the log has no line for %s, or too many:\n%s", outcome, s.log)
			}
		}
		w := httptest.NewRecorder()
		s.handler.ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
		for _, want := range []string{`route="/create",status="201"} 2`, `route="/create",status="422"} 1`, `outcome="created",surface="create"} 1`, `outcome="replay",surface="create"} 1`} {
			if !strings.Contains(w.Body.String(), want) || strings.Contains(w.Body.String(), protocol.BatchPath) {
				t.Errorf("the metrics lack %s, or count the request too:\n%s", want, w.Body)
			}
		}
	})
}

func TestBatchesAreOfferedOnceAllNodesKnowThem(t *testing.T) {
	for level, offer := range map[uint32]string{fsm.UniqueLevel: "", fsm.FollowLevel: "true"} {
		node := newNodeAt(t, level)
		s := newService(t, func(c *Config) { c.Cluster = node })
		s.send("POST", "/create", createLine("a", 1), protocol.BatchHeader, "true").wants(201).wantsHeader(protocol.BatchHeader, offer)
		s.send("POST", "/create", createLine("a", 1)).wants(201).wantsHeader(protocol.BatchHeader, "")
		if level < fsm.FollowLevel { // a batch works all the same, without a command that an older node would stop at
			if s.sendBatch("", newKeyLines("b", 3)...).wantsStatuses(201, 201, 201); node.began != 4 {
				t.Errorf("4 new keys took %d commands", node.began)
			}
		}
	}
}
