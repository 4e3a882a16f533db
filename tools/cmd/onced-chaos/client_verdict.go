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
	thorough    bool
	orders      *int // how many resources the command should store, if the user has said so
	faults      int
	failure     string // such as "exit status 3", if the command ended by itself and did not succeed
	interrupted error  // why the command could not finish, or nil
	unseen      unseen
	unseenErr   error
	blocked     []string
	blockedErr  error
}

// reactions has the words for each lossy.Reaction.
var reactions = [...]struct{ verdict, did, remedy string }{
	lossy.Replayed: {"right", "sent the key again, and got the replay", ""},
	lossy.Retried:  {"right", "lost a response to a leader fault or its own timeout, and retried until it got one", ""},
	lossy.Refused: {"wrong", "sent the key again, and got 422",
		"Send the same data with every try, or a fingerprint that stays the same."},
	lossy.NewKey: {"wrong", "sent the same data under a new key",
		"Make the key once, before the first try, and send it with every retry."},
	lossy.Expired: {"wrong", "sent the key again, but the key had expired",
		"Give the nodes a --ttl that is longer than the client's retries."},
	lossy.Invalid: {"wrong", "got an error for its retry, instead of the replay",
		"Build the request once, and send the same body and headers with every try."},
	lossy.GaveUp: {"wrong", "sent the key again, but gave up before it got a final response",
		"Keep retrying at other nodes for at least 10 seconds, since a retry can meet a failover too."},
	lossy.NeverSent: {"wrong", "never sent that key again to a running node: it gave up, or made a new key",
		"After a timeout, a refused or broken connection, a 503 or a 504, send the same key and data to the next node, until one responds. A new key would store the data twice."},
	lossy.Undecided: {"undecided", "had no final response yet when the run ended", ""},
}

// errClientFailed gives the exit status 1.
var errClientFailed = errors.New("the client failed the test")

// print prints the verdict, and returns the error that gives it its exit status.
func (v *clientVerdict) print(w io.Writer) error {
	fmt.Fprintf(w, "\nThe run had %s and %s, and met %s.\n", counted(v.Creates, "create"), counted(v.Lost, "lost response"), counted(v.faults, "leader fault"))
	if v.faults < len(leaderFaults) && v.Creates > 0 {
		fmt.Fprintln(w, "To meet a kill, a pause and a partition, keep the command busy for 10 seconds.")
	}
	for reaction, group := range v.By {
		if group.Count > 0 {
			printGroup(w, lossy.Reaction(reaction), group)
		}
	}
	if v.untold() {
		fmt.Fprintln(w)
		printFolded(w, "wrong: ", fmt.Sprintf("the cluster holds %s whose 201 never reached the client.", counted(v.unseen.count, "more resource")))
		printFolded(w, "  ", "For example, "+v.unseen.example)
		printFolded(w, "  ", "After a timeout or a dead node, send the same key and data again, before the key expires. Send creates only to the addresses in ONCED_ADDR.")
	}
	printNotes(w, "Warning: ", v.warnings())
	headline, err := v.outcome()
	if err == nil {
		printNotes(w, "Not tested: ", v.untested())
	}
	v.printBlocked(w)
	fmt.Fprintln(w)
	printFolded(w, "", headline+".")
	return err
}

// untold reports whether the cluster holds more unseen resources than the undecided keys can have stored.
func (v *clientVerdict) untold() bool { return v.unseen.count > v.Unknown }

// warnings names what can be a bug, but is also done on purpose, as by a test suite that provokes a 422.
func (v *clientVerdict) warnings() (notes []string) {
	if v.Got400 > 0 {
		notes = append(notes, counted(v.Got400, "create")+" got 400, and stored nothing. The body of each response says what is invalid.")
	}
	if v.Got422 > 0 {
		notes = append(notes, counted(v.Got422, "create")+" got 422, and stored nothing, because the key was in use for other data. Each order needs its own key, and the same data in every try.")
	}
	if v.EqualOrders > 0 && (v.orders == nil || v.Creates > *v.orders) {
		notes = append(notes, counted(v.EqualOrders, "create")+" stored the same data as an earlier one. Each key got its 201, so they may be separate orders. If all your orders differ, these are duplicates.")
	}
	return notes
}

// untested names the bugs that a run which has passed could not have found.
func (v *clientVerdict) untested() (notes []string) {
	needed := 2
	if v.thorough {
		needed = 5
	}
	if v.Creates < needed {
		missing := []string{"a closed connection", "a 504", "a node that keeps failing", "a timeout", "a 503"}[v.Creates:needed]
		notes = append(notes, fmt.Sprintf("%s. The run had too few creates: make at least %d, each with its own key.", strings.Join(missing, ", "), needed))
	}
	if v.Creates >= 2 && !v.Met504 {
		notes = append(notes, "a 504. The client had already hung up, or had its response from another call. Create 11 gets a 504 at once.")
	}
	if v.thorough && v.Creates >= 3 && !v.FailedOver {
		notes = append(notes, "a node that stays down. The client did not retry at another node. Try the next node, or use a load balancer.")
	}
	if v.thorough && v.Creates >= 4 && !v.TimedOut {
		notes = append(notes, fmt.Sprintf("a timeout. The client never timed out. Give each try a timeout below %v, such as 15s.", lossy.Silence))
	}
	if !v.thorough {
		notes = append(notes, "the time in the key or the data, a 503, a node that keeps failing, and a node that never responds. Add --thorough.")
	}
	if v.orders == nil {
		notes = append(notes, "an order that completes under two keys, or never reaches a node. Give the number of your orders with --orders.")
	}
	if v.Claims > 0 {
		notes = append(notes, "the command's claims. "+claimsAreNotChecked+".")
	}
	if v.unseenErr != nil {
		notes = append(notes, fmt.Sprintf("whether the cluster holds other resources. They could not be listed: %v.", v.unseenErr))
	}
	return notes
}

const claimsAreNotChecked = "Only POST /create is checked, and claims, which once and the Key API make, are not"

func printNotes(w io.Writer, prefix string, notes []string) {
	if len(notes) > 0 {
		fmt.Fprintln(w)
	}
	for _, note := range notes {
		printFolded(w, prefix, note)
	}
}

func (v *clientVerdict) outcome() (headline string, err error) {
	var reasons []string
	if v.Wrong() > 0 {
		reasons = append(reasons, fmt.Sprintf("the client mishandled %d of %s", v.Wrong(), counted(v.Lost, "lost response")))
	}
	if v.untold() {
		reasons = append(reasons, "the cluster holds more resources than the client was told of")
	}
	if stored := v.Creates + v.unseen.count; v.orders != nil && v.interrupted == nil && stored != *v.orders {
		reasons = append(reasons, fmt.Sprintf("the client stored %s for %s", counted(stored, "resource"), counted(*v.orders, "order")))
	}
	if v.failure != "" {
		reasons = append(reasons, "the command ended with "+v.failure)
	}
	failed := len(reasons) > 0
	if v.interrupted != nil {
		reasons = append(reasons, v.interrupted.Error())
	} else if v.Doubtful > 0 && !failed {
		reasons = append(reasons, fmt.Sprintf("the command ended without a response for %s, so an order may be stored twice. Wait for every create, and retry after a timeout", counted(v.Doubtful, "key")))
	}
	if v.Creates == 0 && v.Claims > 0 {
		reasons = append(reasons, "no create got a 201. "+claimsAreNotChecked)
	} else if v.Creates == 0 {
		reasons = append(reasons, "no create got a 201. If the program got errors, correct those first. Otherwise send POST /create to the addresses in ONCED_ADDR, "+
			"or use --port-base 8000 if the program has the local cluster's addresses built in")
	}
	switch because := strings.Join(reasons, ", and "); {
	case failed:
		return "FAILED: " + because, errClientFailed
	case because != "":
		return "inconclusive: " + because, errors.New("inconclusive")
	case v.By[lossy.Undecided].Count > 0:
		return "passed: the client got a final response for every key, except those in flight when the command ended", nil
	}
	return "passed: the client got a final response for every key", nil
}

func printGroup(w io.Writer, reaction lossy.Reaction, group lossy.Group) {
	words, example := reactions[reaction], group.Example
	fmt.Fprintln(w)
	printFolded(w, words.verdict+": ", fmt.Sprintf("%s, the client %s.", counted(group.Count, "time"), words.did))
	switch key := keyName(example.Namespace.Value(), example.Key); {
	case example.Resource != "":
		printFolded(w, "  ", fmt.Sprintf("For example, key %s stored resource %s.", key, example.Resource))
		if words.remedy != "" {
			printFolded(w, "  ", "The test replaced its 201 with "+example.Instead+".")
		}
	case reaction == lossy.Undecided:
		printFolded(w, "  ", fmt.Sprintf("For example, key %s, which may have stored a resource.", key))
	case reaction != lossy.Retried:
		printFolded(w, "  ", fmt.Sprintf("For example, key %s lost its response to a leader fault or the client's timeout, and may have stored a resource.", key))
	}
	switch {
	case reaction == lossy.Invalid:
		printFolded(w, "  ", fmt.Sprintf("Then a create with that key, or without a readable key, got %d.", example.Status))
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
