package importer

import (
	"fmt"
	"strings"
	"testing"

	"github.com/onced/onced/client"
)

func TestDocumentsNeedAKeyPrefix(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const sale = `{"sku":1}`
		r.KeyPrefix = ""
		for format, record := range map[Format]string{Unstated: sale, Documents: "7"} {
			r.Format = format
			if r.run(false, "--key-prefix import:", lines(record, sale)); len(r.outcomes) != 0 {
				t.Errorf("got the outcomes %+v", r.outcomes)
			}
		}
		for _, r.KeyPrefix = range []string{"till-1:", "till-2:"} {
			r.run(true, "2 created", lines(sale, sale))
		}
	})
}

func TestThePrefixImportGivesTheKeysOfAnImportWithoutAPrefix(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const key = "import:f00bb69101b743e426106f5ec149a8a7"
		if _, err := r.Cluster.own.small.CreateResource(t.Context(), struct{}{}, client.CreateOptions{Key: key}); err != nil {
			t.Fatal(err)
		}
		r.KeyPrefix = "import:"
		r.run(true, "0 created, 1 already imported", lines("{}"))
	})
}

func TestInputThatMayBeNoDocumentsNeedsAFormat(t *testing.T) {
	const documents = "--format documents --key-prefix import:"
	list := func(n int, item string) string { return "[" + strings.Repeat(item+",", n-1) + item + "]" }
	withRig(t, func(t *testing.T, r *rig) {
		for i, c := range []struct{ input, advice, repeat string }{
			{`{"id":"019b7a3c-1f00-7000-8000-000000000001","data":{"seats":1}}`, "--format export", "--format export"},
			{`{"id":"cus_2","data":1,"namespace":"shop"}`, "--format export", "--format export"},
			{`{"idempotencyKey":"a","data":1}`, "--format bodies", "--format bodies"},
			{`{"idempotencyKey":"a","data":1,"ttl":"3d"}`, "--format bodies", documents},
			{`{"idempotencyKey":"a","data":1,"queued_at":1}`, "--format bodies, and remove", documents},
			{`{"users":[{},{}],"total":2}`, "jq", documents},
			{`[{"data":{"users":[{},{}]}}]`, "jq", documents},
			{`{"version":1,"u1":{"age":3},"u2":{"age":4}}`, "jq", documents},
			{`{"n":1e999,"age":` + list(10, "3") + `}`, "jq", documents},
			{`{"hits":{"hits":` + list(10, "{}") + `}} {"hits":{"hits":[{}]}}`, "jq", documents},
		} {
			r.Format, r.KeyPrefix = Unstated, ""
			if r.run(false, c.advice, lines(c.input)); len(r.outcomes) != 0 || !strings.HasSuffix(r.said, ": "+c.repeat) {
				t.Errorf("%s has the outcomes %+v, and gets: %s", c.input, r.outcomes, r.said)
			}
			r.KeyPrefix = fmt.Sprint(i, ":")
			if r.run(false, c.advice, lines(c.input)); len(r.outcomes) != 0 || strings.Contains(r.said, "--key-prefix") {
				t.Errorf("with a prefix, %s has the outcomes %+v, and gets: %s", c.input, r.outcomes, r.said)
			}
			r.Format = Documents
			r.run(true, " created, 0 already imported", lines(c.input))
		}
	})
}

func TestOrdinaryDocumentsNeedNoFormat(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		for _, input := range []string{
			`{"name":"Ann","tags":["a","b","c","d","e","f","g","h","i"]}`,
			`{"id":"evt_1","type":"paid","data":1}`,
			`{"order":1,"items":[{},{}]}` + "\n" + `{"order":2,"items":[{}]}`,
			`[{"home":{"city":"Oslo"},"vector":[0,1,2,3,4,5,6,7,8,9]},{}]`,
		} {
			r.run(true, "Format: documents", lines(input))
		}
	})
}
