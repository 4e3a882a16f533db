package fsm

import (
	"fmt"
	"testing"
)

// buy claims a key for one and the same purchase. A duplicate is refused, and a request counts for
// 5 s after its end.
func buy(k string, changes ...change) *Command {
	return claim("buy "+k, append([]change{key(k), sameAs("p", 5000, true)}, changes...)...)
}

func warning(c *Command) { c.Same.Refuse = false }

// on makes a command be about another key.
func on(k string, c *Command) *Command { c.Key = k; return c }

func completeWith(k string, fence uint64, status int) *Command {
	return command(Kind_COMPLETE, "complete", []change{key(k), fenced(fence), func(c *Command) { c.Response = response(status, "done") }})
}

// grantedAt and refusedAt are the outcomes of a claim. The key that refuses it is in a state since its start.
func grantedAt(ms int64, fence uint64) string {
	return fmt.Sprintf("GRANTED claimed fence=%d attempt=1 lease@%d", fence, ms+1000)
}

func refusedAt(ms int64, fence uint64, by, state string, since int64) string {
	return fmt.Sprintf("SAME_REQUEST completed fence=%d attempt=1 ends@%d same-as=%s same-request %.4s %s@%d", fence, ms+10_000, by, Key{"ns", by}.Operation(), state, since)
}

func TestTheSamePurchaseIsMadeOnce(t *testing.T) {
	const done = "OK completed fence=1 attempt=1 ends@10100"
	first := step{0, buy("a"), grantedAt(0, 1)}
	for _, s := range []script{
		{"while the first request is running", []step{first, {10, buy("b"), refusedAt(10, 2, "a", "claimed", 0)}}},
		{"after its lease has expired", []step{first, {1500, buy("b"), refusedAt(1500, 2, "a", "unknown", 0)}}},
		{"while its outcome is unknown, however long", []step{
			{0, buy("a", ttl(100_000)), grantedAt(0, 1)},
			{10, on("a", fail(1)), "OK unknown fence=1 attempt=1 ends@100010"},
			{100_009, buy("b"), refusedAt(100_009, 2, "a", "unknown", 0)},
			{100_010, buy("c"), grantedAt(100_010, 3)},
		}},
		{"for a while after its end, and then again", []step{
			first,
			{100, completeWith("a", 1, 201), done + " 201:done"},
			{5099, buy("b"), refusedAt(5099, 2, "a", "completed", 0)},
			{5100, buy("c"), grantedAt(5100, 3)},
		}},
		{"after a 500, as the charge may have been made", []step{
			first, {100, completeWith("a", 1, 500), done + " 500:done"}, {200, buy("b"), refusedAt(200, 2, "a", "completed", 0)},
		}},
		{"but after a 402 the customer may try another card", []step{
			first, {100, completeWith("a", 1, 402), done + " 402:done"}, {200, buy("b"), grantedAt(200, 2)},
		}},
		{"but not after a 402 of a second attempt, as the first may have charged", []step{
			first, {1500, claim("again", key("a"), sameAs("p", 5000, true)), "GRANTED claimed fence=2 attempt=2 lease@2500"},
			{1600, completeWith("a", 2, 402), "OK completed fence=2 attempt=2 ends@11600 402:done"},
			{1700, buy("b"), refusedAt(1700, 3, "a", "completed", 0)},
		}},
		{"nor after a second attempt is released", []step{
			first, {1500, claim("again", key("a"), sameAs("p", 5000, true)), "GRANTED claimed fence=2 attempt=2 lease@2500"},
			{1600, on("a", release(2)), "OK"}, {1600, on("a", release(2)), "OK"},
			{1700, buy("b"), refusedAt(1700, 3, "a", "unknown", 0)},
			{1800, claim("later", key("a")), "GRANTED claimed fence=4 attempt=3 lease@2800"},
			{1900, on("a", release(4, ifUndelivered)), "OK"}, {2000, buy("c"), refusedAt(2000, 5, "a", "unknown", 0)},
			{2100, on("a", resolve("R", 4, retrying)), "OK"}, {2200, buy("d"), grantedAt(2200, 6)},
		}},
		{"a released request does not count, and comes after the one that ran meanwhile", []step{
			first, {100, on("a", release(1)), "OK"}, {200, buy("b"), grantedAt(200, 2)},
			{300, buy("a"), refusedAt(300, 3, "b", "claimed", 200)},
		}},
		{"nor does a forgotten one, but the one before it does", []step{
			first, {100, completeWith("a", 1, 201), done + " 201:done"},
			{200, buy("b", warning), "GRANTED claimed fence=2 attempt=1 lease@1200 same-as=a"},
			{300, completeWith("b", 2, 201), "OK completed fence=2 attempt=1 ends@10300 same-as=a 201:done"},
			{400, on("b", forget("F", 2)), "OK"},
			{500, buy("c"), refusedAt(500, 3, "a", "completed", 0)},
			{600, on("a", forget("G", 1)), "OK"},
			{700, buy("d"), grantedAt(700, 4)},
		}},
		{"an outcome that is settled later counts from then on", []step{
			first, {10, on("a", fail(1)), "OK unknown fence=1 attempt=1 ends@10010"},
			{9000, on("a", resolve("R", 1, responding("paid"))), "OK completed fence=1 attempt=1 ends@19000 200:paid"},
			{13_999, buy("b"), refusedAt(13_999, 2, "a", "completed", 0)},
		}},
		{"all earlier requests count, not only the latest", []step{
			first,
			{10, buy("b", warning), "GRANTED claimed fence=2 attempt=1 lease@1010 same-as=a"},
			{20, completeWith("b", 2, 402), "OK completed fence=2 attempt=1 ends@10020 same-as=a 402:done"},
			{30, buy("c"), refusedAt(30, 3, "a", "claimed", 0)},
		}},
		{"an unknown outcome still counts when a later request has stopped counting", []step{
			first,
			{10, buy("b", warning), "GRANTED claimed fence=2 attempt=1 lease@1010 same-as=a"},
			{20, completeWith("b", 2, 201), "OK completed fence=2 attempt=1 ends@10020 same-as=a 201:done"},
			{5020, buy("c"), refusedAt(5020, 3, "a", "unknown", 0)},
		}},
		{"a request does not conflict with a later one, so two unknown ones do not block each other", []step{
			first,
			{10, buy("b", warning), "GRANTED claimed fence=2 attempt=1 lease@1010 same-as=a"},
			{2000, buy("a"), "GRANTED claimed fence=3 attempt=2 lease@3000"},
			{2000, buy("b"), "GRANTED claimed fence=4 attempt=2 lease@3000 same-as=a"},
		}},
		{"another purchase, and another caller, are not compared", []step{
			first, {10, buy("b", sameAs("q", 5000, true)), grantedAt(10, 2)}, {10, buy("c", namespace("ns2")), grantedAt(10, 3)},
			{10, claim("D", key("d")), grantedAt(10, 4)},
		}},
		{"a retry of the first request is not its duplicate", []step{
			first, {10, on("a", buy("a", attempt("me"))), "GRANTED claimed fence=1 attempt=1 lease@1000"},
			{20, claim("R", key("a"), sameAs("p", 5000, true)), "IN_FLIGHT claimed fence=1 attempt=1 lease@1000"},
		}},
		{"a record that has expired and is not swept does not count", []step{
			first, {100, completeWith("a", 1, 201), done + " 201:done"},
			{10_100, buy("b", sameAs("p", 10_000, true)), grantedAt(10_100, 2)},
			{10_200, buy("a", sameAs("p", 10_000, true)), refusedAt(10_200, 3, "b", "claimed", 10_100)},
		}},
	} {
		s.run(t)
	}
}

func TestARefusalIsRecorded(t *testing.T) {
	first := step{0, buy("a"), grantedAt(0, 1)}
	refused := step{10, buy("b"), refusedAt(10, 2, "a", "claimed", 0)}
	replay := "REPLAY" + refused.want[len("SAME_REQUEST"):]
	retry := func(changes ...change) *Command {
		return buy("b", append(changes, func(c *Command) { c.RequestId = requestID("retry") })...)
	}
	for _, s := range []script{
		{"a job queue that repeats it gets it again, also when the first request no longer counts", []step{
			first, refused, {20, completeWith("a", 1, 402), "OK completed fence=1 attempt=1 ends@10020 402:done"}, {10_009, retry(), replay},
		}},
		{"a copy of the claim gets the same outcome as the first time", []step{first, refused, {20, buy("b"), refused.want}}},
		{"it runs if the client names the operation", []step{
			first, refused, {20, retry(allowing("a")), "GRANTED claimed fence=3 attempt=1 lease@1020 same-as=a"},
			{30, retry(), "GRANTED claimed fence=3 attempt=1 lease@1020 same-as=a"},
		}},
		{"a fixed value achieves nothing", []step{first, refused, {20, retry(allowing("b")), replay}}},
		{"it can be named again if the request was released meanwhile", []step{
			first, refused, {20, retry(allowing("a")), "GRANTED claimed fence=3 attempt=1 lease@1020 same-as=a"}, {30, on("b", release(3)), "OK"},
			{40, retry(allowing("a")), "GRANTED claimed fence=4 attempt=1 lease@1040 same-as=a"},
		}},
		{"an earlier purchase that the client has not heard of has to be named, too", []step{
			first,
			{10, buy("c", warning), "GRANTED claimed fence=2 attempt=1 lease@1010 same-as=a"},
			{20, buy("b"), refusedAt(20, 3, "c", "claimed", 10)},
			{30, completeWith("c", 2, 402), "OK completed fence=2 attempt=1 ends@10030 same-as=a 402:done"},
			{40, retry(allowing("c")), refusedAt(40, 4, "a", "claimed", 0)},
			{50, retry(allowing("a")), "GRANTED claimed fence=5 attempt=1 lease@1050 same-as=a"},
		}},
		{"a purchase that came meanwhile has to be named, too, and only that", []step{
			first, refused,
			{20, buy("c", warning), "GRANTED claimed fence=3 attempt=1 lease@1020 same-as=a"},
			{30, retry(allowing("a")), refusedAt(30, 4, "c", "claimed", 20)},
			{40, retry(allowing("a")), refusedAt(30, 4, "c", "claimed", 20)},
			{50, retry(allowing("c")), "GRANTED claimed fence=5 attempt=1 lease@1050 same-as=c"},
		}},
		{"another request with its key is another request", []step{first, refused, {20, retry(fingerprint("other"), allowing("a")), "KEY_REUSED other-fingerprint"}}},
	} {
		s.run(t)
	}
}

func TestCancel(t *testing.T) {
	const now = "OK cancelled fence=1 attempt=1 ends@10000 cancelled"
	replay := "REPLAY" + now[len("OK"):]
	const running = " claimed fence=1 attempt=1 lease@1000"
	for _, s := range []script{
		{"a free key: its request never runs, whatever it contains", []step{
			{0, cancel("C"), now}, {10, claim("A"), replay}, {20, claim("B", fingerprint("other"), surface(Surface_SURFACE_GATEWAY)), replay},
			{30, create("D", "id"), replay}, {9999, claim("E"), replay}, {10_000, claim("E"), "GRANTED claimed fence=2 attempt=1 lease@11000"},
		}},
		{"again: it lasts until the later end", []step{
			{0, cancel("C"), now}, {10, cancel("D", ttl(1000)), "OK cancelled fence=2 attempt=1 ends@10000 cancelled"},
			{20, cancel("E"), "OK cancelled fence=3 attempt=1 ends@10020 cancelled"},
		}},
		{"a key in flight", []step{{0, claim("A"), "GRANTED" + running}, {10, cancel("C"), "IN_FLIGHT" + running}}},
		{"a key whose outcome is unknown", []step{
			{0, claim("A"), "GRANTED" + running}, {1000, cancel("C"), "OUTCOME_UNKNOWN unknown fence=1 attempt=1 ends@11000"},
			{1010, cancel("C"), "OUTCOME_UNKNOWN unknown fence=1 attempt=1 ends@11000"},
		}},
		{"a completed key keeps its response", []step{
			{0, claim("A"), "GRANTED" + running}, {5, complete(1, "done"), "OK completed fence=1 attempt=1 ends@10005 200:done"},
			{10, cancel("C"), "REPLAY completed fence=1 attempt=1 ends@10005 200:"}, {20, claim("B"), "REPLAY completed fence=1 attempt=1 ends@10005 200:done"},
		}},
		{"a released key", []step{{0, claim("A"), "GRANTED" + running}, {5, release(1), "OK"}, {10, cancel("C"), "OK cancelled fence=2 attempt=1 ends@10010 cancelled"}}},
		{"a refused key: a second purchase that comes late does not run", []step{
			{0, buy("a"), grantedAt(0, 1)}, {10, buy("b"), refusedAt(10, 2, "a", "claimed", 0)},
			{20, on("b", cancel("C")), "OK cancelled fence=3 attempt=1 ends@10020 cancelled"},
			{30, buy("b", allowing("a")), "REPLAY cancelled fence=3 attempt=1 ends@10020 cancelled"},
		}},
		{"a cancelled purchase does not count", []step{{0, on("a", cancel("C")), now}, {10, buy("b"), grantedAt(10, 2)}}},
		{"nobody can settle it", []step{
			{0, cancel("C"), now}, {10, resolve("R", 1, retrying), "STALE_FENCE"}, {10, release(1), "STALE_FENCE"}, {10, complete(1, "done"), "STALE_FENCE"},
		}},
		{"an operator can forget it", []step{{0, cancel("C"), now}, {10, forget("F", 1), "OK"}, {20, claim("A"), "GRANTED claimed fence=2 attempt=1 lease@1020"}}},
		{"a key in the caller's former namespace", []step{
			{0, claim("A", namespace("old")), "GRANTED" + running},
			{10, cancel("C", former("old")), "IN_FLIGHT former" + running},
			{20, release(1, namespace("old")), "OK"},
			{30, cancel("D", former("old")), "OK cancelled fence=2 attempt=1 ends@10030 cancelled"},
		}},
	} {
		s.run(t)
	}
}

// With warnings alone there can be any number of duplicates. The list stays short, and has those
// that count the longest.
func TestALongListOfDuplicatesIsTrimmed(t *testing.T) {
	r := newRig(t)
	r.do(buy("unknown", warning))
	r.do(on("unknown", fail(1)))
	for i := range int64(50) {
		k := fmt.Sprint("k", i)
		o := r.at(100 * i).do(buy(k, warning))
		if o.Code != Code_GRANTED || o.Record.Purchase.SameAs == "" {
			t.Fatalf("duplicate %d: %s", i, brief(o))
		}
		r.do(completeWith(k, o.Record.Fence, 201))
	}
	list, err := readStored[SameRequests](r.store, appendPurchaseKey(nil, "ns", buy("").Same.Purchase))
	if err != nil || len(list.Requests) != maxSame || list.Requests[0].Key != "unknown" || list.Requests[maxSame-1].Key != "k49" {
		t.Errorf("the list is %v, %v", list, err)
	}
	if later, err := r.SameLater("ns", r.lookup("k48")); err != nil || len(later) != 1 || later[0].Key != "k49" {
		t.Errorf("after k48 came %v, %v", later, err)
	}
	r.at(60_000).do(expire(1000))
	for p, err := range r.store.Scan([]byte{tablePurchase}, []byte{tablePurchase + 1}) {
		t.Errorf("%q is left, %v", p.Key, err)
	}
}
