package jsonbody

import (
	"runtime"
	"strings"
	"testing"
)

func TestAPathLeadsIntoObjectsArraysAndForms(t *testing.T) {
	const text = `{"order":{"id":7},"items":[{"sku":"a","note":"x"},{"sku":"b","note":""}],"none":[],"by":{"1":"b","0":"a"},"@odata.id":{"n":1},"a":{"b":1},"a.b":2}`
	for path, want := range map[string]string{
		"order.id": `7`, "items.1.sku": `"b"`, "items.*.sku": `["a","b"]`, "by.0": `"a"`, "by.*": `["a","b"]`, "@odata.id.n": `1`, "a.b": `1`, "none": `[]`,
		"items.2.sku": "", "items.01.sku": "", "items.sku": "", "items.*.note": "", "none.*": "", "order.id.0": "", "order.id.*": "",
	} {
		if got := FindField([]byte(text), path); string(got) != want {
			t.Errorf("%s is %s, want %s", path, got, want)
		}
	}
	const form = "order%5Bid%5D=7&items[1][sku]=b&items[0][sku]=a&items[0][note]=&name=Zo%C3%AB+B&latin=M%FCller&odd=5%;&tag[]=y&tag[]=x&twice=1&twice=2&spring.id=8&empty="
	for path, want := range map[string]string{
		"order.id": `"7"`, "items.0.sku": `"a"`, "items.*.sku": `["items.0.sku","a","items.1.sku","b"]`, "order": `["order.id","7"]`,
		"name": `"Zoë B"`, "latin": `"M%FCller"`, "odd": `"5%;"`, "tag": `["tag.","y","tag.","x"]`, "twice": `["twice","1","twice","2"]`, "spring.id": `"8"`,
		"empty": `""`, "items.*.note": "", "order.i": "", "ord": "", "name.0": "",
	} {
		if got := FindFormField([]byte(form), path); string(got) != want {
			t.Errorf("in a form, %s is %s, want %s", path, got, want)
		}
	}
}

// Keys and stored hashes are made from these values, so they must never change.
func TestAPathInUnusualJSON(t *testing.T) {
	for _, c := range []struct{ text, path, want string }{
		{`{"a":1,"\u0061":2}`, "a", `2`},
		{`{"b":1,"a":2,"b":3}`, "*", `[2,3]`},
		{`{"a":1,"*":2}`, "*", `2`},
		{` { "a" : [ 1.50 , null ] } `, "a", `[ 1.50 , null ]`},
		{`[0,1,2,3,4,5,6,7,8,9,10]`, "*", `[0,1,2,3,4,5,6,7,8,9,10]`},
		{`[0,1,2,3,4,5,6,7,8,9,10]`, "10", `10`},
		{"{\"\xff\":\"\\ud83d\"}", "\ufffd", `"\ud83d"`},
		{`{"a":1} x`, "a", ""},
		{`[1,2`, "0", ""},
	} {
		if got := FindField([]byte(c.text), c.path); string(got) != c.want {
			t.Errorf("%s of %s is %s, want %s", c.path, c.text, got, c.want)
		}
	}
}

func TestAPathIntoALongArrayStaysWithinTheParseCost(t *testing.T) {
	text := []byte(`{"cards":[{"id":7}` + strings.Repeat(",1", 100_000) + `]}`)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	got := FindField(text, "cards.0.id")
	runtime.ReadMemStats(&after)
	if cost := (after.TotalAlloc - before.TotalAlloc) / uint64(len(text)); string(got) != "7" || cost > parseCost {
		t.Errorf("found %s, and allocated %d times the size of the text", got, cost)
	}
}

func TestOtherSpellingsOfAPathAreExplained(t *testing.T) {
	for path, want := range map[string]string{
		"units[0].id": "write units.0.id", "$.units[*].id": "write units.*.id", ".units[].id": "write units.*.id", ".units.[0].id": "write units.0.id",
		"$['order']['id']": "write order.id", "items[0][price][id]": "write items.0.price.id", "/units/0/id": "write units.0.id", "#/a/b": "write a.b",
		"units.#.id": "write units.*.id", "[customer": "write customer", "amount]": "write amount", "{a": "write a", "order->id": "write order.id", "body:id": "write id",
		"customer order_id": "write customer,order_id", "a;b.c": "write a,b.c", "header:X-Order": "only body fields are supported here",
		"units[-1].id": "items.*.sku", "units[?(@.id)]": "items.*.sku", "units[0:2]": "items.*.sku", "$..id": "items.*.sku", "*_at": "items.*.sku", "sent_*": "items.*.sku",
		"a.b": "", "units.0.id": "", "units.*.id": "", "*": "", "$ref": "", "@type": "", "Order ID": "", "app.example/id": "", "urn:x": "", "größe": "",
	} {
		got := WhyBadPath(path, true)
		if !strings.HasSuffix(got, want) || (got == "") != (want == "") {
			t.Errorf("%s: %q, want %q", path, got, want)
		}
	}
	if got := WhyBadPath("units[*].id", false); !strings.HasSuffix(got, "units.0.id") {
		t.Errorf("where one value is needed: %q", got)
	}
}
