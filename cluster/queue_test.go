package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/fsm"
)

// entriesOf queues commands, and returns the entries that they become, separated by " | ". A command is written
// as its kind and key, such as "CLAIM:a". With a "!" it fills its lane.
func entriesOf(t *testing.T, commands string) string {
	var q queue
	for text := range strings.FieldsSeq(commands) {
		kind, key, _ := strings.Cut(strings.TrimSuffix(text, "!"), ":")
		c := &fsm.Command{Kind: fsm.Kind(fsm.Kind_value[kind]), Namespace: text, Key: key}
		if strings.HasSuffix(text, "!") {
			c.Fingerprint = make([]byte, maxBatchBytes)
		}
		encoded, _ := c.MarshalVT()
		q.add(proposal{command: encoded})
	}
	var entries []string
	for range q.length {
		var names []string
		for _, pr := range q.removeBatch() {
			var c fsm.Command
			if err := c.UnmarshalVT(pr.command); err != nil {
				t.Fatal(err)
			}
			names = append(names, c.Namespace)
		}
		if names != nil {
			entries = append(entries, strings.Join(names, " "))
		}
	}
	if q.length != 0 || q.bytes != 0 {
		t.Errorf("%d commands and %d bytes are left", q.length, q.bytes)
	}
	return strings.Join(entries, " | ")
}

func TestWhichCommandsShareAnEntry(t *testing.T) {
	for _, c := range []struct{ name, queued, want string }{
		{
			"renewals and completions pass new keys, and keep no large one out",
			"CREATE:a! CLAIM:b RELEASE:c READ:d COMPLETE:e RENEW:f",
			"COMPLETE:e RENEW:f CREATE:a! | CLAIM:b RELEASE:c READ:d",
		},
		{
			"large results keep no other lane waiting",
			"COMPLETE:a! COMPLETE:b! COMPLETE:c RENEW:d CREATE:e CREATE:f CREATE:g CLAIM:h READ:",
			"COMPLETE:a! COMPLETE:c RENEW:d CREATE:e CREATE:f CREATE:g CLAIM:h READ: | COMPLETE:b!",
		},
		{
			"only a renewal passes the completion of its key",
			"COMPLETE:a! COMPLETE:b! CLAIM:b RELEASE:b COMPLETE:b RENEW:b CLAIM:c",
			"COMPLETE:a! RENEW:b CLAIM:c | COMPLETE:b! COMPLETE:b CLAIM:b RELEASE:b",
		},
		{
			"while results wait, no more work starts than ends, and then twice as much in each entry",
			"COMPLETE:a! COMPLETE:b! CLAIM:c CLAIM:d CLAIM:e CLAIM:f CLAIM:g CLAIM:h CLAIM:i CLAIM:j",
			"COMPLETE:a! CLAIM:c | COMPLETE:b! CLAIM:d CLAIM:e | CLAIM:f CLAIM:g CLAIM:h CLAIM:i | CLAIM:j",
		},
		{
			"a read or a release does not pass a claim that waits",
			"COMPLETE:a! COMPLETE:b! CLAIM:c CLAIM:d READ:d RELEASE:d READ:c",
			"COMPLETE:a! CLAIM:c READ:c | COMPLETE:b! CLAIM:d READ:d RELEASE:d",
		},
	} {
		if got := entriesOf(t, c.queued); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
	}
}

func TestAClaimDoesNotPassASmallCompletionThatFoundItsLaneFull(t *testing.T) {
	renewals := strings.Repeat("RENEW:a ", maxBatchCommands)
	if got := entriesOf(t, renewals+"COMPLETE:b CLAIM:b"); got != renewals+"| COMPLETE:b CLAIM:b" {
		t.Errorf("the entries end with %s", got[len(got)-50:])
	}
}

func TestTheLongestCommandsOfAllLanesFitIntoTheLog(t *testing.T) {
	var q queue
	for _, kind := range []fsm.Kind{fsm.Kind_COMPLETE, fsm.Kind_RENEW, fsm.Kind_CREATE} {
		encoded, _ := (&fsm.Command{Kind: kind}).MarshalVT()
		q.add(proposal{command: slices.Grow(encoded, MaxCommand)[:MaxCommand]})
	}
	for range 3 {
		before := q.bytes
		if q.removeBatch(); before == q.bytes || before-q.bytes > logstore.MaxEntry {
			t.Errorf("an entry has %d bytes", before-q.bytes)
		}
	}
}
