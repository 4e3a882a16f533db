package importer

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/client"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/internal/tests/virtual"
)

const ttl = 20 * time.Second

// rig is an import into a real node with --unique email.
type rig struct {
	Import
	t        *testing.T
	server   *httptest.Server
	batches  atomic.Int64
	outcomes []Outcome // of the last run
	said     string    // its messages and its error
}

func withRig(t *testing.T, test func(*testing.T, *rig), change ...func(*cluster.Config)) {
	virtual.Test(t, func(t *testing.T) {
		configs := inprocess.Configs(t, 1)
		configs[0].Unique = []string{"email"}
		for _, f := range change {
			f(&configs[0])
		}
		node := api.New(api.Config{Cluster: inprocess.Start(t, configs)[0], TTL: ttl, MaxBody: 1 << 10})
		r := &rig{t: t}
		r.server = virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			if req.URL.Path == protocol.BatchPath {
				r.batches.Add(1)
			}
			time.Sleep(time.Duration(1000-min(req.ContentLength, 1000)) * time.Microsecond) // longer records overtake
			node.ServeHTTP(w, req)
		}))
		nodes, err := NewCluster(client.Config{Nodes: []string{r.server.URL}, Timeout: 5 * time.Second}, virtual.Transport(t))
		if err != nil {
			t.Fatal(err)
		}
		r.Import = Import{Cluster: nodes, KeyPrefix: "import:"}
		test(t, r)
	})
}

// run imports the parts of an input. It checks whether that succeeds, and a part of the messages.
func (r *rig) run(succeeds bool, message string, input ...io.Reader) {
	r.t.Helper()
	var out, said strings.Builder
	r.Outcomes, r.Messages, r.outcomes = &out, &said, nil
	err := r.Run(r.t.Context(), io.MultiReader(input...))
	if r.said = fmt.Sprint(&said, err); (err == nil) != succeeds || !strings.Contains(r.said, message) {
		r.t.Fatalf("want success %v and %q, got:\n%s", succeeds, message, r.said)
	}
	for line := range strings.Lines(out.String()) {
		var o Outcome
		if err := json.Unmarshal([]byte(line), &o); err != nil {
			r.t.Fatal(err)
		}
		r.outcomes = append(r.outcomes, o)
	}
}

func lines(all ...string) io.Reader { return strings.NewReader(strings.Join(all, "\n") + "\n") }

// meanwhile is an empty part of the input. It runs after all earlier records are reported.
type meanwhile func()

func (f meanwhile) Read([]byte) (int, error) {
	time.Sleep(time.Second)
	f()
	return 0, io.EOF
}

func TestASecondRunReportsTheSameIDsInOrder(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		var export []string
		for i := range Callers + 20 {
			export = append(export, fmt.Sprintf(`{"id":"%d","data":%[1]d.10000000000000000001}`, i+1))
		}
		r.Format = Export
		r.run(true, "Format: export", lines(export[:20]...))
		first := r.outcomes
		r.run(true, fmt.Sprint(Callers, " created, 20 already imported, 0 duplicate, 0 failed"), lines(export...))
		for i := range export {
			o := r.outcomes[i]
			stored, err := r.Cluster.own.small.GetResource(t.Context(), o.ID)
			if err != nil || o.Line != i+1 || o.OldID != fmt.Sprint(i+1) || string(stored.Data) != o.OldID+".10000000000000000001" || i < 20 && o.ID != first[i].ID {
				t.Fatalf("outcome %d is %+v, with %s, %v", i, o, stored, err)
			}
		}
		if r.batches.Load() == 0 {
			t.Error("the import sent no batch")
		}
	})
}

func TestTheBatchesOfAnExportKeepItsNamespacesApart(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		namespaces := []string{"a", "b"}
		var export []string
		for i := range 2000 { // a page for each namespace
			export = append(export, fmt.Sprintf(`{"id":"%d","namespace":%q,"data":%[2]q}`, i/2, namespaces[i%2]))
		}
		r.Format = Export
		r.run(true, fmt.Sprint(len(export), " created"), lines(export...))
		for _, namespace := range namespaces {
			res, err := (&http.Client{Transport: virtual.Transport(t)}).Get(r.server.URL + "/resources?limit=1000&namespace=" + namespace)
			if err != nil {
				t.Fatal(err)
			}
			page, err := io.ReadAll(res.Body)
			res.Body.Close()
			if own := strings.Count(string(page), `"data":"`+namespace+`"`); err != nil || own != len(export)/2 {
				t.Errorf("%s has %d of its %d records: %v", namespace, own, len(export)/2, err)
			}
		}
		if r.batches.Load() == 0 {
			t.Error("the import sent no batch")
		}
	})
}

func TestEqualDocumentsAreEachStoredOnce(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const tea, cake = `{"sku":1}`, `{"sku":2}`
		r.run(true, "3 created, 0 already imported", lines(tea, cake, tea))
		r.run(true, "2 created, 3 already imported", lines(cake, cake, tea, tea, tea))
		r.run(true, "0 created, 5 already imported", lines(tea, tea, tea, cake, cake))
	})
}

func TestARefusedRecordStopsNoOther(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.Format = Bodies
		request := func(key, data string) string { return fmt.Sprintf(`{"idempotencyKey":%q,"data":%s}`, key, data) }
		r.run(false, "2 created, 0 already imported, 0 duplicate, 4 failed", lines(request("a", "1")), meanwhile(func() {}),
			lines("{}", request("a", "2"), request("b", "null"), request("c", strings.Repeat("1", 2000))), meanwhile(func() {}), lines(request("d", "1")))
		if !strings.Contains(r.said, "line 3: failed: key-reused") || !strings.Contains(r.said, "--max-body") {
			t.Error(r.said)
		}
	})
}

func TestAnExportedResourceGetsTheTimeThatItHasLeft(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		began := time.Now()
		ending := func(id string, in time.Duration) string {
			return fmt.Sprintf(`{"id":%q,"data":1,"expires_at":%q}`, id, began.Add(in).Format(time.RFC3339Nano))
		}
		export := []string{ending("past", -time.Second), ending("soon", 5*time.Second), ending("late", time.Hour), `{"id":"lasting","data":1}`}
		r.Format, r.ExpiresIn = Export, 2*time.Hour
		r.run(true, "3 created, 0 already imported, 0 duplicate, 0 failed, 1 expired", lines(export...))
		first := r.outcomes
		time.Sleep(6 * time.Second)
		r.run(true, "0 created, 2 already imported, 0 duplicate, 0 failed, 2 expired", lines(export...))
		for i, want := range map[int]time.Duration{2: time.Hour, 3: 2 * time.Hour} {
			stored, err := r.Cluster.own.small.GetResource(t.Context(), r.outcomes[i].ID)
			if err != nil || stored.ID != first[i].ID || stored.ExpiresAt.Sub(began).Round(time.Second) != want {
				t.Errorf("record %d is %+v, %v, want an end in %v", i, stored, err, want)
			}
		}
		r.run(false, `expires_at is "soon"`, lines(`{"id":"a","data":1,"expires_at":"soon"}`))
	})
}

func TestABodyCanExpireAndReplace(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.Format = Bodies
		holds := []string{`{"idempotencyKey":"a","data":{"email":"ann"},"expires_in":"1h"}`, `{"idempotencyKey":"b","data":1,"expires_in":"2s","replaces":null}`}
		r.run(true, "2 created", lines(holds...))
		replacing := `{"idempotencyKey":%q,"data":{"email":"ann"},"replaces":"` + r.outcomes[0].ID + `"}`
		r.run(true, "1 created", lines(fmt.Sprintf(replacing, "order")))
		r.run(false, "line 1: failed: resource-gone", lines(fmt.Sprintf(replacing, "rival")))
		time.Sleep(3 * time.Second)
		r.run(false, "1 failed, 1 expired", lines(holds...))
		r.run(false, "use a duration from 1s to 3650d", lines(`{"idempotencyKey":"c","data":1,"expires_in":60}`))
		r.run(false, `replaces is ""`, lines(`{"idempotencyKey":"c","data":1,"replaces":""}`))
	})
}

func TestTheFingerprintOfABodyIsPassedOn(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.Format = Bodies
		r.run(true, "1 created", lines(`{"idempotencyKey":"k","fingerprint":"a","data":1}`))
		r.run(true, "1 already imported", lines(`{"idempotencyKey":"k","fingerprint":"a","data":2}`))
		r.run(false, "key-reused", lines(`{"idempotencyKey":"k","fingerprint":"b","data":1}`))
		r.run(false, "key-reused", lines(`{"idempotencyKey":"k","data":1}`))
	})
}

func TestSuccessMeansThatEveryRecordIsStoredNow(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const ann, twin = `{"email":"a"}`, `{"email":"a","twin":true}`
		r.run(true, "1 created", lines(ann))
		id := r.outcomes[0].ID
		r.run(false, "0 created, 1 already imported, 1 duplicate", lines(ann, ann))
		r.Format = Export
		r.run(false, "keep that resource", lines(`{"id":"`+id+`","data":`+ann+`}`))
		r.Format = Documents
		r.run(true, "Namespace: default", lines(ann))
		r.run(true, "the input is empty", lines(""))
		r.run(false, "1 duplicate", lines(twin))
		if o := r.outcomes[0]; o.ID != "" || o.DuplicateOf != id || o.Field != "email" || !strings.Contains(r.said, `the unique field "email" was taken by `+id) {
			t.Errorf("the duplicate of %s is %+v", id, o)
		}
		if err := r.Cluster.own.small.DeleteResource(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		for _, line := range []string{ann, twin} {
			if r.run(false, "only such lines, with a new --key-prefix", lines(line)); r.outcomes[0].ID != "" {
				t.Errorf("got an id in %+v", r.outcomes)
			}
		}
		r.KeyPrefix = "again:"
		r.run(true, "1 created", lines(twin))
	})
}

func TestTheDeadlineIsThatOfTheOldestKey(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(1500 * time.Millisecond))) // far from the next second
		deadline := "until " + time.Now().Add(ttl).Format(time.RFC3339)
		r.run(true, deadline, lines(`{"n":1}`))
		time.Sleep(ttl / 2)
		if r.run(true, deadline, lines(`{"n":0}`, `{"n":1}`)); strings.Contains(r.said, "Warning") {
			t.Error(r.said)
		}
		r.run(true, "1 already imported", lines(`{"n":1}`), meanwhile(func() { time.Sleep(ttl / 2) })) // no record comes after the deadline
	})
}

func TestTheOldestKeyMayComeLast(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		for _, gap := range []time.Duration{600 * time.Millisecond, 5 * time.Second} {
			r.KeyPrefix = gap.String()
			time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(1500 * time.Millisecond)))
			deadline := "until " + time.Now().Add(ttl).Format(time.RFC3339)
			r.run(true, "must end by then", lines(`{"n":1}`))
			time.Sleep(gap)
			r.run(true, deadline, lines(`{"n":2}`, `{"n":1}`))
			r.run(true, deadline, lines(`{"n":3}`, `{"n":2}`, `{"n":1}`))
		}
	})
}

func TestTheDeadlineIsThatOfTheShortestTTL(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const plain, short, long = `{"idempotencyKey":"a","data":1}`, `{"idempotencyKey":"b","data":1,"ttl":"10s"}`, `{"idempotencyKey":"c","data":1,"ttl":"3d"}`
		r.Format = Bodies
		for i, c := range []struct {
			flag, want time.Duration
			input      []string
		}{
			{0, 72 * time.Hour, []string{long}},
			{0, ttl, []string{long, plain}},
			{0, 10 * time.Second, []string{long, plain, short}},
			{time.Hour, time.Hour, []string{long, plain}},
			{time.Hour, 72 * time.Hour, []string{long}},
		} {
			r.KeyPrefix, r.TTL = fmt.Sprint(i), c.flag
			time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(1500 * time.Millisecond)))
			r.run(true, "until "+time.Now().Add(c.want).Format(time.RFC3339), lines(c.input...))
		}
	})
}

func TestAKeyThatTheLibraryRefusesFailsOnlyItsRecord(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.Format, r.KeyPrefix = Bodies, ""
		r.run(false, "1 created, 0 already imported, 0 duplicate, 1 failed", lines(`{"idempotencyKey":"user-<nil>","data":1}`, `{"idempotencyKey":"user-2","data":2}`))
	})
}

func TestARunStopsAtItsDeadline(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.run(true, "2 created", lines(`{"n":1}`, `{"n":2}`))
		time.Sleep(ttl / 2)
		r.run(false, "reached its deadline", lines(`{"n":1}`), meanwhile(func() { time.Sleep(ttl / 2) }), lines(`{"n":2}`, `{"n":3}`))
		page, err := r.Cluster.own.small.ListResources(t.Context(), client.ListResourcesOptions{})
		if err != nil || len(page.Resources) != 2 || !strings.Contains(r.said, "only the lines that got no id in the output of any run, with a new --key-prefix") {
			t.Errorf("the cluster has %+v, %v. The import says: %s", page, err, r.said)
		}
	})
}

// listing is `resource list` of the rig's own namespace. It ends after 20 pages.
type listing struct {
	*rig
	layout      string // of a line, with the id and the data
	drop        int    // a line to leave out, or 0
	pages, line int
	after       string
	unread      bytes.Buffer
}

func (l *listing) Read(b []byte) (int, error) {
	if l.unread.Len() == 0 && l.pages < 20 {
		l.pages++
		time.Sleep(100 * time.Millisecond) // the copies of the previous page are stored
		page, err := l.Cluster.own.small.ListResources(l.t.Context(), client.ListResourcesOptions{After: l.after})
		if err != nil {
			return 0, err
		}
		for _, resource := range page.Resources {
			if l.after, l.line = resource.ID, l.line+1; l.line != l.drop {
				fmt.Fprintf(&l.unread, l.layout+"\n", resource.ID, resource.Data)
			}
		}
	}
	return l.unread.Read(b)
}

func TestAnImportStopsAtItsOwnCopies(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const export = `{"id":%q,"data":%s}`
		r.run(true, "3 created", lines(`{"n":1}`, `{"n":2}`, `{"n":3}`))
		r.Format = Export
		r.run(false, "line 4 is a copy", &listing{rig: r, layout: export})
		r.run(false, "line 7 is a copy", &listing{rig: r, layout: export})
		r.run(true, "3 created, 6 already", &listing{rig: r, layout: export, pages: 19}) // a finished export
		r.Format = Bodies
		r.run(false, "line 13 is a copy", &listing{rig: r, layout: `{"idempotencyKey":%q,"data":%s}`})
		r.Format = Documents
		r.run(false, "line 25 is a copy", &listing{rig: r, layout: `{"id":%q,"user":%s}`})
		r.Format, r.KeyPrefix = Export, "filtered:"
		r.run(false, "is a copy", &listing{rig: r, layout: export, drop: 49})
	})
}

func TestAnOutageEndsTheRunThoughThePipeIsOpen(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		open, w := io.Pipe()
		defer w.Close()
		var terminal strings.Builder
		r.Terminal = &terminal
		r.run(false, "Run the same command again", lines(`[{"n":1},`), meanwhile(r.server.Close), lines(`{"n":2},`), open)
		if shown := terminal.String(); len(r.outcomes) != 1 || strings.Count(shown, "\r1 created") < 4 || !strings.HasSuffix(shown, "\x1b[K") {
			t.Errorf("got %+v, and the progress %q", r.outcomes, shown)
		}
	})
}

func TestASlowNetworkGetsItsTimeAndAPausedNodeIsLeft(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const transfer = 11 * time.Second
		slow := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			if req.Method == http.MethodPost {
				time.Sleep(transfer)
			}
			r.server.Config.Handler.ServeHTTP(w, req)
		}))
		paused := virtual.NewServer(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-t.Context().Done() }))
		for size, timeout := range map[int]time.Duration{maxSmall: time.Minute, 0: 3 * time.Minute} {
			var err error
			if r.Cluster, err = NewCluster(client.Config{Nodes: []string{slow.URL, paused.URL, slow.URL}, Timeout: timeout}, virtual.Transport(t)); err != nil {
				t.Fatal(err)
			}
			record := func(n int) string { return fmt.Sprintf(`{"n":%*d}`, size, size+n) }
			began := time.Now()
			if r.run(true, "3 created", lines(record(1), record(2), record(3))); time.Since(began) > transfer+2*time.Second {
				t.Errorf("records of %d bytes took %v", size, time.Since(began))
			}
		}
	})
}

func TestAFullStoreEndsTheRun(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		time.Sleep(5 * time.Second) // the node measures its store
		input := strings.NewReader(strings.Repeat("{}\n", 100_000))
		if r.run(false, "(507). Run the same command again", input); len(r.outcomes) > 0 {
			t.Errorf("got %d outcomes", len(r.outcomes))
		}
	}, func(c *cluster.Config) { c.MaxStore = 1 })
}

func TestASignalOrALostOutputIsNoSuccess(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.Outcomes, r.Messages = io.Discard, io.Discard
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if r.Run(ctx, io.MultiReader(lines("{}"), meanwhile(cancel))) == nil {
			t.Error("an interrupted run succeeds")
		}
		_, closed := io.Pipe()
		closed.Close()
		if r.Outcomes = closed; r.Run(t.Context(), lines("{}")) == nil {
			t.Error("a run without output succeeds")
		}
	})
}

func TestTheMessagesHintAtAnotherFormatOnce(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const hint = "--format documents"
		for format, record := range map[Format]string{Unstated: `7`, Export: `{"id":7,"data":1}`, Bodies: `{"idempotencyKey":7,"data":1}`} {
			r.Format = format
			r.run(false, "line 3: failed: ", lines(record, record, record))
			if strings.Count(r.said, hint) != 1 || !strings.Contains(r.outcomes[2].Error, hint) {
				t.Errorf("%s has the outcomes %+v, and the messages:\n%s", record, r.outcomes, r.said)
			}
		}
	})
}

func TestAdviceNamesTheSectionWithTheConversions(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const section = "docs/import.md#convert-your-data"
		r.run(false, section, lines(" row_to_json ", "-------------", " {}"))
		r.run(false, section, lines(`{"users":[{},{}]}`))
	})
}

func TestAFingerprintIsReadAsTheNodeReadsIt(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.Format, r.KeyPrefix = Bodies, ""
		for i, c := range []struct{ fingerprint, message string }{
			{` "f"`, "1 already imported"},
			{`""`, "1 already imported"},
			{`"\ud83d\ude00 \ufffd \u0000 <é"`, "1 already imported"},
			{`"m\udcfcller"`, "unpaired surrogate"},
			{`null`, "fingerprint is null"},
			{`7`, "fingerprint is 7"},
			{`"` + strings.Repeat("x", 256) + `"`, "255 bytes"},
		} {
			body := fmt.Sprintf(`{"idempotencyKey":"k%d","data":1,"fingerprint":%s}`, i, c.fingerprint)
			direct, err := (&http.Client{Transport: virtual.Transport(t)}).Post(r.server.URL+"/create", "application/json", strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			direct.Body.Close()
			r.run(direct.StatusCode == http.StatusCreated, c.message, lines(body))
		}
	})
}
