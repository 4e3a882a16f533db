package fault

import (
	"regexp"
	"slices"
)

// runtimeFailure matches the beginning of what Go's runtime prints when a process crashes. A node that
// exits on purpose logs the reason in another form.
var runtimeFailure = regexp.MustCompile(`(?m)^(panic: |fatal error: |SIG)`)

// logRange is a part of a node's log file, in bytes.
type logRange struct{ from, to int64 }

// Panic returns the node's log from its first panic on, or "" if it has not panicked.
//
// What it printed without power does not count. A real power cut stops the CPU with the disk. Here
// the process outlives its disk by some milliseconds, and hashicorp/raft panics if it needs a log entry then.
func (n *Node) Panic() (string, error) {
	log, err := n.Said(0)
	if err != nil {
		return "", err
	}
	for _, match := range runtimeFailure.FindAllStringIndex(log, -1) {
		at := int64(match[0])
		if !slices.ContainsFunc(n.withoutPower, func(r logRange) bool { return r.from <= at && at < r.to }) {
			return log[at:], nil
		}
	}
	return "", nil
}
