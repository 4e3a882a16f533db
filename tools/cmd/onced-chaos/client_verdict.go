package main

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/onced/onced/tools/chaos/lossy"
)

// clientVerdict is the result of "onced-chaos client".
type clientVerdict struct {
	lossy.Summary
	faults      int
	failure     string // such as "exit status 3", if the command ended by itself and did not succeed
	interrupted error  // why the command could not finish, or nil
	blocked     []string
	blockedErr  error
}

// reactions has the words for each lossy.Reaction.
var reactions = [...]struct{ verdict, did, remedy string }{
	lossy.Replayed: {"right", "sent the key again, and got the replay", ""},
	lossy.Refused: {"wrong", "sent the key again, and got 422",
		"Send the same data with every try, or a fingerprint that stays the same."},
	lossy.NewKey: {"wrong", "sent the same data under a new key",
		"Make the key once, before the first try, and send it with every retry."},
	lossy.Expired: {"wrong", "sent the key again, but the key had expired",
		"Give the nodes a --ttl that is longer than the client's retries."},
	lossy.GaveUp: {"wrong", "sent the key again, but gave up before it got the replay",
		"Keep retrying at other nodes, since a retry can meet a failover too."},
	lossy.NeverSent: {"wrong", "never sent that key again: it gave up, or made a new key",
		"After a timeout, a broken connection, a 503 or a 504, send the same key and data to the next node, until one responds. A new key would store the data twice."},
	lossy.Undecided: {"undecided", "had no replay yet when the run ended", ""},
}

// errClientFailed gives the exit status 1.
var errClientFailed = errors.New("the client failed the test")

// print prints the verdict, and returns the error that gives it its exit status.
func (v *clientVerdict) print(w io.Writer) error {
	fmt.Fprintf(w, "\nThe run had %s and %s, and met %s.\n", counted(v.Creates, "create"), counted(v.Lost, "lost response"), counted(v.faults, "leader fault"))
	if v.faults < len(leaderFaults) && v.Creates > 0 {
		fmt.Fprintln(w, "To meet a kill, a pause and a partition, keep the command busy for 10 seconds.")
	}
	if v.Lost == 1 { // the first loss closes the connection
		fmt.Fprintln(w, "No response was replaced by a 504. To test that too, make at least 11 creates.")
	}
	for reaction, group := range v.By {
		if group.Count > 0 {
			printGroup(w, lossy.Reaction(reaction), group)
		}
	}
	v.printBlocked(w)
	headline, err := v.outcome()
	fmt.Fprintln(w)
	printFolded(w, "", headline+".")
	return err
}

func (v *clientVerdict) outcome() (headline string, err error) {
	var reasons []string
	if v.Wrong() > 0 {
		reasons = append(reasons, fmt.Sprintf("the client mishandled %d of %s", v.Wrong(), counted(v.Lost, "lost response")))
	}
	if v.failure != "" {
		reasons = append(reasons, "the command ended with "+v.failure)
	}
	failed := len(reasons) > 0
	if v.interrupted != nil {
		reasons = append(reasons, v.interrupted.Error())
	}
	if v.Creates == 0 {
		reasons = append(reasons, "no create got a 201. If the program got errors, correct those first. Otherwise send POST /create to the addresses in ONCED_ADDR, "+
			"or use --port-base 8000 if the program has the local cluster's addresses built in")
	}
	switch because := strings.Join(reasons, ", and "); {
	case failed:
		return "FAILED: " + because, errClientFailed
	case because != "":
		return "inconclusive: " + because, errors.New("inconclusive")
	}
	return "passed: the client got the replay of every lost response", nil
}

func printGroup(w io.Writer, reaction lossy.Reaction, group lossy.Group) {
	words, example := reactions[reaction], group.Example
	fmt.Fprintln(w)
	printFolded(w, words.verdict+": ", fmt.Sprintf("%s, the client %s.", counted(group.Count, "time"), words.did))
	printFolded(w, "  ", fmt.Sprintf("For example, key %s stored resource %s.", keyName(example.Namespace.Value(), example.Key), example.Resource))
	switch {
	case example.SecondResource != "":
		printFolded(w, "  ", fmt.Sprintf("Then key %s stored resource %s.", example.SecondKey, example.SecondResource))
	case example.SecondKey != "":
		printFolded(w, "  ", fmt.Sprintf("Then key %s got 409, because of a unique field.", example.SecondKey))
	}
	if words.remedy != "" {
		printFolded(w, "  ", words.remedy)
	}
}

func (v *clientVerdict) printBlocked(w io.Writer) {
	const maxNames = 20
	if len(v.blocked) > 0 {
		fmt.Fprintf(w, "\nThe command left %s blocked, which would need manual resolution:\n", counted(len(v.blocked), "key"))
		fmt.Fprintf(w, "  %s\n", strings.Join(v.blocked[:min(len(v.blocked), maxNames)], "\n  "))
	}
	if len(v.blocked) > maxNames {
		fmt.Fprintf(w, "  and %d more\n", len(v.blocked)-maxNames)
	}
	if v.blockedErr != nil {
		printFolded(w, "", fmt.Sprintf("Warning: the blocked keys could not be listed: %v.", v.blockedErr))
	}
}

// counted returns "1 key" or "2 keys".
func counted(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}
