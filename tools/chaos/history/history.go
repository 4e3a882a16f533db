// Package history records a run: every call of every client with its response, the work
// done by workers and by the upstream (the service behind the gateways), the faults, the
// leaders, the steps of the machine's clock, and the final state of each node. The verdict
// on a run (package check) depends on this record alone.
//
// The file has one JSON object per line, written as things happen. If the tool crashes,
// the file is still readable, but it has no last line.
package history

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Nano is a duration in nanoseconds, or a time since the run began, by the monotonic
// clock of the recording process.
type Nano int64

// Never is the End of a call without a response.
const Never Nano = 1<<63 - 1

// Span returns d as a Nano.
func Span(d time.Duration) Nano { return Nano(d) }

// String shows it as a duration, to the millisecond.
func (n Nano) String() string {
	if n == Never {
		return "never"
	}
	return time.Duration(n).Round(time.Millisecond).String()
}

// Rounded shows it for a summary: 448ms below a second, and 18.9s from there on.
func (n Nano) Rounded() string {
	if d := time.Duration(n); d >= time.Second && n != Never {
		return d.Round(100 * time.Millisecond).String()
	}
	return n.String()
}

// Key is a key in its namespace.
type Key struct{ Namespace, Key string }

// String names it in a report.
func (k Key) String() string { return k.Namespace + "/" + k.Key }

// Kind is what a call asks for.
type Kind string

// The kinds of calls. Resource is GET /resources/{id}, and Delete is DELETE /resources/{id}: their Key
// is that of the create. Gateway is a request with a key to a service behind the gateway.
const (
	Create   Kind = "create"
	Claim    Kind = "claim"
	Renew    Kind = "renew"
	Complete Kind = "complete"
	Release  Kind = "release"
	Fail     Kind = "fail"
	Resolve  Kind = "resolve"
	Forget   Kind = "forget"
	Get      Kind = "get"
	GetLocal Kind = "get-local"
	Resource Kind = "resource"
	Delete   Kind = "delete"
	Gateway  Kind = "gateway"
	// Note stores what the upstream says about a claim whose outcome is unknown.
	Note Kind = "note"
	// Cancel keeps the request of a key from running.
	Cancel Kind = "cancel"
	// These are about LateField (field.go). Search looks for the resource with a seat.
	Search      Kind = "search"
	AddField    Kind = "add-field"
	RemoveField Kind = "remove-field"
	Duplicates  Kind = "duplicates"
	// Follow is GET /resources with a cursor and "Prefer: wait". Its Key is Feed.
	Follow Kind = "follow"
)

var kinds = map[Kind]bool{
	Create: true, Claim: true, Renew: true, Complete: true, Release: true, Fail: true, Resolve: true,
	Forget: true, Get: true, GetLocal: true, Resource: true, Delete: true, Gateway: true, Note: true, Cancel: true,
	Search: true, AddField: true, RemoveField: true, Duplicates: true, Follow: true,
}

// The policies of a claim whose lease expires: it may run again, or it blocks the key.
const (
	Retry = "retry"
	Block = "block"
)

// Call is one call of a client and its response. Fields that its kind does not have are zero.
type Call struct {
	ID        uint64 `json:"id"` // unique, from 1, in any order
	Client    int    `json:"client"`
	Node      string `json:"node"`
	Kind      Kind   `json:"kind"`
	Namespace string `json:"namespace"`
	Key       string `json:"key"`

	// Fingerprint identifies the request: two calls of a kind that have the same one are
	// retries.
	Fingerprint string `json:"fingerprint,omitempty"`
	AttemptID   string `json:"attempt_id,omitempty"`
	Policy      string `json:"policy,omitempty"`
	Lease       Nano   `json:"lease_ns,omitzero"`
	TTL         Nano   `json:"ttl_ns,omitzero"`
	// Fence is the fencing token that was sent: the number of the claim that the call is about.
	Fence uint64 `json:"fence,omitzero"`
	// Sent is the digest (a short hash) of the response that complete or resolve sends.
	Sent   string `json:"sent,omitempty"`
	Retry  bool   `json:"retry,omitzero"`   // for resolve: let the key run again
	Force  bool   `json:"force,omitzero"`   // for forget: even if the key is claimed
	Wait   Nano   `json:"wait_ns,omitzero"` // sent as "Prefer: wait"
	Unique string `json:"unique,omitempty"` // value of the unique field, for create
	// Seats are the values of a create in LateField, or the one value of a search.
	Seats []string `json:"seats,omitempty"`
	// Flagged says that the node which responded has LateField in its --unique.
	Flagged bool `json:"flagged,omitzero"`
	// Resource is the id to read or to delete. With Erase, the delete also erases the response to its create.
	Resource string `json:"resource,omitempty"`
	Erase    bool   `json:"erase,omitzero"`
	// Replaces is the id of the resource that a create replaces. ExpiresIn is the lifetime of the new one.
	Replaces  string `json:"replaces,omitempty"`
	ExpiresIn Nano   `json:"expires_in_ns,omitzero"`
	// Batch is the same number for the creates that were lines of one request, and otherwise 0. Index is the line, from 0.
	Batch uint64 `json:"batch,omitzero"`
	Index int    `json:"index,omitzero"`
	// After is the cursor of a follower.
	After string `json:"after,omitempty"`
	// Purchase names what is bought, perhaps under several keys. A call is refused if it repeats an
	// earlier purchase. To buy a second time, the client sends it again with Allow set to the refusal's
	// Response.Operation.
	Purchase string `json:"purchase,omitempty"`
	Allow    string `json:"allow,omitempty"`
	// Final marks a call of the read-back, which looks at the keys again after the load and all
	// faults have ended.
	Final bool `json:"final,omitzero"`
	// Library marks a create through the Go library, with all its tries. Node is the one that responded.
	// GaveUp is when the library returned an error, if the call has no response.
	Library bool `json:"library,omitzero"`
	GaveUp  Nano `json:"gave_up_ns,omitzero"`

	Begin Nano `json:"begin_ns"`
	// Without a response End is Never and Response is nil. The call may have taken effect,
	// or may still do so.
	End      Nano      `json:"end_ns"`
	Response *Response `json:"answer,omitempty"`
	// Failure says why there is no response.
	Failure string `json:"failure,omitempty"`
}

// Response is what a client received.
type Response struct {
	Status  int    `json:"status"`
	Problem string `json:"problem,omitempty"` // its type without "urn:onced:"
	Fence   uint64 `json:"fence,omitzero"`
	Attempt int    `json:"attempt,omitzero"` // 1, and one more for each takeover
	State   string `json:"state,omitempty"`
	// Digest is that of the response: status, kept headers and body.
	Digest string `json:"digest,omitempty"`
	// Replayed: the response was recorded for an earlier call. Repeated: the caller's attempt had
	// the claim already, and got the same grant again.
	Replayed bool `json:"replayed,omitzero"`
	Repeated bool `json:"repeated,omitzero"`
	// Owner is the namespace and key for which the response was made, as its body says.
	Owner string `json:"owner,omitempty"`
	// Resource is the id of the created resource, of the one that prevented it, or of the one that a search found.
	Resource string `json:"resource,omitempty"`
	// ExpiresAt is the end of the resource that was created or read, in Unix milliseconds of the log's clock.
	ExpiresAt int64 `json:"expires_at_ms,omitzero"`
	// Listed are the ids on a follower's page.
	Listed []string `json:"listed,omitempty"`
	// Page is the list of duplicates.
	Page *DuplicatePage `json:"page,omitempty"`
	// Operation is the id of the earlier purchase that this request repeats.
	Operation string `json:"operation,omitempty"`
	// OtherData: the library returned a resource whose data is not what its caller sent.
	OtherData bool `json:"other_data,omitzero"`
}

// Of returns the key of the call, with its namespace.
func (c *Call) Of() Key { return Key{c.Namespace, c.Key} }

// Is reports whether the response is a problem of this type, such as "in-progress".
func (c *Call) Is(slug string) bool { return c.Response != nil && c.Response.Problem == slug }

// IsRecordedRefusal reports whether the response is a problem that is recorded and replayed like a success.
func (c *Call) IsRecordedRefusal() bool { return c.Response != nil && IsRecorded(c.Response.Problem) }

// IsRecorded reports whether a problem of this type is recorded under the key of its create.
func IsRecorded(slug string) bool { return slug == "duplicate-resource" || slug == "resource-gone" }

// Ambiguous reports whether the outcome is unknown: there was no response, or one that
// leaves open whether the call took effect.
func (c *Call) Ambiguous() bool {
	if c.Response == nil || c.Is("unavailable") || c.Is("internal") {
		return true
	}
	// A 5xx without a problem type is definite only at the gateway: there it is the upstream's response.
	return c.Response.Status >= 500 && c.Response.Problem == "" && c.Kind != Gateway
}

// OK reports whether the call succeeded.
func (c *Call) OK() bool { return c.Response != nil && c.Response.Status/100 == 2 }

// IsNewGrant reports whether c was granted a claim that its attempt did not have yet.
func (c *Call) IsNewGrant() bool {
	return c.Kind == Claim && c.Response != nil && c.Response.Status == 201 && !c.Response.Repeated
}

// LibraryTook returns how long the caller of the library waited for its result or its error.
func (c *Call) LibraryTook() Nano {
	if c.Response == nil {
		return max(0, c.GaveUp-c.Begin)
	}
	return c.End - c.Begin
}

// Effect is work that was done under a claim: a request that reached the upstream, or the
// work of a client that was granted a claim.
type Effect struct {
	// Call is the id of the gateway's call, or of the claim.
	Call      uint64 `json:"call"`
	Where     string `json:"where"` // "upstream" or "worker"
	Namespace string `json:"namespace"`
	Key       string `json:"key"`
	Policy    string `json:"policy,omitempty"`
	Fence     uint64 `json:"fence"`
	Attempt   int    `json:"attempt"`
	Begin     Nano   `json:"begin_ns"`
	End       Nano   `json:"end_ns"` // just before the response was sent, or Never
	// Result is one of the results below. Digest identifies the response if it is Responded.
	Result string `json:"result"`
	Digest string `json:"digest,omitempty"`
}

// Results of an effect. Declined: nothing was done, and the claim is released. Broken: there was no
// complete response.
const (
	Responded = "answered"
	Declined  = "declined"
	Broken    = "broken"
)

// Of returns the key that the work was done for, with its namespace.
func (e *Effect) Of() Key { return Key{e.Namespace, e.Key} }

// Fault is one fault, from its start until it was healed.
type Fault struct {
	Kind  string   `json:"kind"`
	Nodes []string `json:"nodes,omitempty"`
	Begin Nano     `json:"begin_ns"`
	End   Nano     `json:"end_ns"`
	// Failover is the time from Begin until a new key was acknowledged, or 0 if it was not measured.
	Failover Nano `json:"failover_ns,omitempty"`
	// Partitioned is when no byte could pass between Nodes and their peers, or nil if that is not known.
	// It is shorter than the fault, which includes the injection and the recovery.
	Partitioned *Period `json:"partitioned,omitempty"`
	// Evidence shows that it had an effect. It is empty if nothing does.
	Evidence string `json:"evidence,omitempty"`
	Error    string `json:"error,omitempty"`
}

// Period is a part of a run.
type Period struct {
	Begin Nano `json:"begin_ns"`
	End   Nano `json:"end_ns"`
}

// Leader is a change of leader, as a node reported it.
type Leader struct {
	At   Nano   `json:"at_ns"`
	Node string `json:"node"` // empty: no leader
	Term uint64 `json:"term"`
}

// State is what a node held at the end.
type State struct {
	Node  string `json:"node"`
	Index uint64 `json:"applied_index"`
	Hash  string `json:"state_hash"`
}

// Run describes a run.
type Run struct {
	Format  int       `json:"format"` // set by NewWriter
	Seed    uint64    `json:"seed"`
	Started time.Time `json:"started"`
	Nodes   []string  `json:"nodes"`
	Faults  []string  `json:"faults,omitempty"` // the kinds that were requested
	// TTL is the retention of records that set none themselves.
	TTL  Nano   `json:"ttl_ns"`
	Load Nano   `json:"load_ns"` // the least duration of the load; End.LoadEnded has the real one
	Host string `json:"host,omitempty"`
	// Flags are the flags that the user gave every node, with --flags.
	Flags []string `json:"flags,omitempty"`
	// TestsExpiry makes the run inconclusive unless a key expires across a change of leader.
	TestsExpiry bool `json:"tests_expiry,omitzero"`
}

// Format is the version of the file format.
const Format = 1

// End is the last line of a finished history.
type End struct {
	At    Nano `json:"at_ns"`
	Calls int  `json:"calls"`
	// LoadEnded is when the load stopped and the read-back began.
	LoadEnded Nano `json:"load_ended_ns"`
	// Failures say why the run is incomplete.
	Failures []string `json:"failures,omitempty"`
}

// History is a whole history in memory.
type History struct {
	Run     Run
	Calls   []*Call
	Effects []*Effect
	Faults  []*Fault
	Leaders []*Leader
	States  []*State
	End     *End // nil if the run was cut short
	Cut     bool // whether the file ended within a line, which was left out

	ClockSteps []*ClockStep // in the order of their times
}

// Line returns the call as a line of a report.
func (c *Call) Line() string {
	s := strconv.FormatUint(c.ID, 10) + " " + c.Begin.String() + "–" + c.End.String() + " " + string(c.Kind) + " at " + c.Node
	add := func(name, value string) {
		if value != "" && value != "0" {
			s += " " + name + "=" + value
		}
	}
	add("fingerprint", c.Fingerprint)
	add("attempt", c.AttemptID)
	add("policy", c.Policy)
	if c.Lease != 0 {
		add("lease", c.Lease.String())
	}
	if c.TTL != 0 {
		add("ttl", c.TTL.String())
	}
	add("fence", strconv.FormatUint(c.Fence, 10))
	add("sent", c.Sent)
	add("resource", c.Resource)
	add("replaces", c.Replaces)
	if c.ExpiresIn != 0 {
		add("expires_in", c.ExpiresIn.String())
	}
	if c.Batch != 0 {
		s += fmt.Sprintf(" batch=%d[%d]", c.Batch, c.Index)
	}
	add("after", c.After)
	add("seats", strings.Join(c.Seats, ","))
	add("purchase", c.Purchase)
	add("allow", c.Allow)
	if c.Retry {
		s += " retry"
	}
	if c.Force {
		s += " force"
	}
	if c.Erase {
		s += " erase"
	}
	if c.Flagged {
		s += " flagged"
	}
	if c.Library {
		s += " library"
	}
	if c.Response == nil {
		return s + " → no response"
	}
	a := c.Response
	s += " → " + strconv.Itoa(a.Status)
	add("problem", a.Problem)
	add("state", a.State)
	add("fence", strconv.FormatUint(a.Fence, 10))
	add("attempt", strconv.Itoa(a.Attempt))
	add("digest", a.Digest)
	add("owner", a.Owner)
	add("resource", a.Resource)
	add("expires_at", strconv.FormatInt(a.ExpiresAt, 10))
	add("listed", strings.Join(a.Listed, ","))
	add("operation", a.Operation)
	if a.Page != nil {
		s += fmt.Sprintf(" complete=%t duplicates=%v", a.Page.Complete, a.Page.Duplicates)
	}
	if a.Replayed {
		s += " replayed"
	}
	if a.Repeated {
		s += " repeated"
	}
	if a.OtherData {
		s += " other-data"
	}
	return s
}

// Line returns the effect as a line of a report.
func (e *Effect) Line() string {
	return "effect " + e.Begin.String() + "–" + e.End.String() + " at the " + e.Where + " for call " + strconv.FormatUint(e.Call, 10) +
		" fence=" + strconv.FormatUint(e.Fence, 10) + " attempt=" + strconv.Itoa(e.Attempt) + " " + e.Result + " " + e.Digest
}
