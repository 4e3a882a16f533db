package fsm

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/internal/limits"
)

// The limits of what a command may contain, besides those of package limits. Lengths are in bytes, times in milliseconds.
const (
	MaxUniques = 64 // unique values of one create

	minLease, maxLease = int64(limits.MinLease / time.Millisecond), int64(limits.MaxLease / time.Millisecond)
	minTTL, maxTTL     = int64(limits.MinTTL / time.Millisecond), int64(limits.MaxTTL / time.Millisecond)

	maxTokenTTL = 100 * 366 * 24 * 60 * 60 * 1000

	requestIDSize   = 16
	incarnationSize = 16 // identifies a data directory of a node
	digestSize      = 32
)

// maxText is how many bytes are stored of each text in an Origin (where a claim comes from) or a Note.
const maxText = 1024

// The limits of Origin.Repeat: the request headers that an outcome check sends again. Their values
// are never cut, as half a value could name another tenant.
const (
	MaxRepeated      = 16 // headers
	MaxRepeatedValue = maxText
)

// invalid says what is wrong with c, or returns "". The API and the gateway have checked all of it
// before, with better messages. This check protects the state from their bugs. fsm.proto explains
// each kind of command, and each field.
func (c *Command) invalid() string {
	switch c.Kind {
	case Kind_EXPIRE:
		return ""
	case Kind_FEATURE_LEVEL, Kind_ADD_UNIQUE, Kind_REMOVE_UNIQUE:
		return c.invalidUniqueFields()
	case Kind_INDEX_UNIQUE:
		return c.Step.invalid()
	case Kind_READ:
		if c.Key == "" {
			return ""
		}
		return c.invalidName()
	case Kind_BIND: // names the cluster and its first nodes
		return c.invalidBind()
	case Kind_ADMIT, Kind_DISMISS: // add and remove a node
		if len(c.Nodes) != 1 {
			return "it names not one node"
		}
		if c.Kind == Kind_DISMISS {
			return ""
		}
		return c.Nodes[0].invalid()
	case Kind_CREATE_TOKEN, Kind_ROTATE_TOKEN, Kind_REVOKE_TOKEN:
		return c.invalidToken()
	case Kind_DELETE_RESOURCE:
		return c.invalidResource()
	case Kind_BATCH:
		return c.invalidBatch()
	}
	if len(c.RequestId) != requestIDSize { // all remaining kinds change the record of a key
		return "the request id is not 16 bytes"
	}
	if wrong := c.invalidName(); wrong != "" {
		return wrong
	}
	switch c.Kind {
	case Kind_CLAIM:
		return c.invalidClaim()
	case Kind_CREATE:
		return c.invalidCreate()
	case Kind_CANCEL:
		return c.invalidCommon()
	}
	return c.invalidWrite()
}

func (c *Command) invalidName() string {
	switch {
	case !limits.IsNamespace(c.Namespace):
		return "the namespace is not 1 to 255 bytes without NUL"
	case !limits.IsKey(c.Key):
		return "the key is not 1 to 255 bytes of visible ASCII"
	}
	return ""
}

func (c *Command) invalidClaim() string {
	switch {
	case c.Surface != Surface_SURFACE_KEYS && c.Surface != Surface_SURFACE_GATEWAY: // the API that the key is used with
		return "a claim is of the key API or the gateway"
	case c.Lease < minLease || c.Lease > maxLease:
		return "the lease is not 100 ms to 1 h"
	case len(c.AttemptId) > limits.MaxKey:
		return "the attempt id is longer than 255 bytes"
	case c.Same != nil && len(c.Same.Purchase) != digestSize && len(c.Same.Purchase) != 0: // a hash of what is bought, if known (same.go)
		return "the purchase is not 32 bytes"
	case c.Same != nil && (c.Same.Within < 0 || c.Same.Within > c.Ttl):
		return "a request for the same purchase counts for longer than the ttl"
	case len(c.Origin.GetRepeat()) > MaxRepeated || slices.ContainsFunc(c.Origin.GetRepeat(), tooLongToRepeat):
		return "the headers to repeat are more than 16, or one is longer than 1024 bytes"
	}
	return c.invalidCommon()
}

func tooLongToRepeat(h *Header) bool {
	return len(h.Name) > limits.MaxKey || len(h.Value) > MaxRepeatedValue
}

// invalidCommon checks what CLAIM, CREATE and CANCEL have in common. The former fingerprint and
// namespace are those that an older release gives the same request.
func (c *Command) invalidCommon() string {
	switch {
	case len(c.Fingerprint) > limits.MaxKey, len(c.FormerFingerprint) > limits.MaxKey:
		return "the fingerprint is longer than 255 bytes"
	case c.Ttl < minTTL || c.Ttl > maxTTL:
		return "the ttl is not 1 s to 720 h"
	case c.FormerNamespace != "" && !limits.IsNamespace(c.FormerNamespace):
		return "the former namespace is not 1 to 255 bytes without NUL"
	case c.Subject != nil && (len(c.Subject.Id) != SubjectSize || len(c.Subject.Caller) > SubjectSize || len(c.Subject.Earlier) > 0): // only records have Earlier (subject.go)
		return "the subject is not an id of 16 bytes"
	case len(c.OtherSubjects) > maxOtherSubjects || slices.ContainsFunc(c.OtherSubjects, func(id []byte) bool { return len(id) != SubjectSize }):
		return "the other subjects are not up to 4 ids of 16 bytes"
	}
	return ""
}

func (c *Command) invalidCreate() string {
	switch {
	case c.Surface != Surface_SURFACE_CREATE:
		return "a create is of the resource API"
	case len(c.Uniques) > MaxUniques:
		return "it has more than 64 unique fields"
	case c.Resource != nil:
		return cmp.Or(c.invalidData(), invalidUniques(c.Uniques), invalidUniques(c.ReplacedUniques), c.invalidCommon())
	case c.Replaces != "" || c.ExpiresIn != 0:
		return "a create with its own id neither replaces nor expires"
	case c.Response == nil || c.Response.BodyDropped:
		return "a create has a whole response"
	}
	return cmp.Or(c.invalidResource(), c.invalidCommon(), c.Response.invalid())
}

func (c *Command) invalidData() string {
	switch r := c.Resource; {
	case c.ResourceId != "" || c.Response != nil:
		return "a create with data has neither id nor response"
	case r.Size < 0 || r.Size > MaxBody || r.Encoding == BodyEncoding_IDENTITY && r.Size != int64(len(r.Body)):
		return "the size is not that of the data, or is above 64 MiB"
	case c.Replaces != "" && !isResourceID(c.Replaces):
		return "the id to replace is not 1 to 64 letters, digits, '-' or '_'"
	case c.ExpiresIn != 0 && (c.ExpiresIn < limits.MinLifetime.Milliseconds() || c.ExpiresIn > limits.MaxLifetime.Milliseconds()):
		return "the resource does not last " + limits.LifetimeRange
	}
	return ""
}

func (c *Command) invalidResource() string {
	switch {
	case !limits.IsNamespace(c.Namespace):
		return "the namespace is not 1 to 255 bytes without NUL"
	case !isResourceID(c.ResourceId):
		return "the resource id is not 1 to 64 letters, digits, '-' or '_'"
	}
	return invalidUniques(c.Uniques)
}

func invalidUniques(uniques []*Unique) string {
	for _, u := range uniques {
		if !isFieldName(u.Field) || len(u.Value) != digestSize {
			return "a unique field is a name without NUL and 32 bytes"
		}
	}
	return ""
}

func (c *Command) invalidUniqueFields() string {
	switch {
	case c.Kind != Kind_FEATURE_LEVEL && len(c.UniqueFields) != 1:
		return "it names not one field"
	case slices.ContainsFunc(c.UniqueFields, func(name string) bool { return !isFieldName(name) }):
		return "a unique field is a name without NUL"
	}
	return ""
}

func (s *UniqueStep) invalid() string {
	if len(s.GetFrom()) == 0 || len(s.To) > 0 && bytes.Compare(s.From, s.To) > 0 {
		return "a step goes forward from a cursor"
	}
	for _, r := range s.Resources {
		if !limits.IsNamespace(r.Namespace) || !isResourceID(r.Id) || slices.ContainsFunc(r.Values, func(v []byte) bool { return len(v) != digestSize }) {
			return "a resource of a step has a namespace, an id, and values of 32 bytes"
		}
	}
	return ""
}

// invalidWrite checks the commands that change a record after its claim (write.go).
func (c *Command) invalidWrite() string {
	switch {
	case c.Fence > limits.MaxFence:
		return "the fence is not below 2^53"
	case c.Kind == Kind_RENEW && c.Lease != 0 && (c.Lease < minLease || c.Lease > maxLease):
		return "the lease is not 100 ms to 1 h"
	case c.Kind == Kind_NOTE && slices.ContainsFunc(c.Origin.GetRepeat(), tooLongToRepeat):
		return "a header to repeat is longer than 1024 bytes"
	case c.Kind == Kind_RESOLVE && c.Retry != (c.Response == nil): // it needs exactly one of the two
		return "it resolves to a response or to a retry"
	case c.Kind == Kind_COMPLETE, c.Kind == Kind_RESOLVE && !c.Retry:
		return c.Response.invalid()
	}
	return ""
}

func (r *Response) invalid() string {
	switch {
	case r == nil:
		return "there is no response"
	case r.DataOf != "":
		return "the response is a resource"
	case r.Status < 100 || r.Status > 999:
		return "the status is not of three digits"
	case len(r.Digest) == 0 && !r.BodyDropped, len(r.Digest) != 0 && len(r.Digest) != digestSize: // only a dropped body may lack one
		return "the digest is not 32 bytes"
	case r.Size < 0:
		return "the size is negative"
	case r.BodyDropped && (len(r.Body) > 0 || r.Encoding != BodyEncoding_IDENTITY):
		return "a body is both kept and dropped"
	case r.BodyDropped:
		return ""
	case r.Size > MaxBody:
		return "the body is larger than 64 MiB"
	case r.Encoding == BodyEncoding_IDENTITY && r.Size != int64(len(r.Body)):
		return "the size is not that of the body"
	}
	return ""
}

func (c *Command) invalidBind() string {
	if len(c.ClusterId) == 0 || len(c.ClusterId) > limits.MaxKey {
		return "the cluster id is not 1 to 255 bytes"
	}
	if len(c.Nodes) == 0 {
		return "a cluster has a node"
	}
	seen := make(map[string]bool, len(c.Nodes))
	for _, node := range c.Nodes {
		if wrong := node.invalid(); wrong != "" {
			return wrong
		}
		if seen[node.Id] {
			return "two nodes have one id"
		}
		seen[node.Id] = true
	}
	return ""
}

func (n *Node) invalid() string {
	switch {
	case n.Id == "" || len(n.Id) > limits.MaxName:
		return "a node's id is not 1 to 64 bytes"
	case n.RaftAddr == "" || len(n.RaftAddr) > limits.MaxKey:
		return "a node's address is not 1 to 255 bytes"
	case len(n.Incarnation) != incarnationSize:
		return "a node's incarnation is not 16 bytes"
	}
	return ""
}

func isFieldName(s string) bool { return s != "" && strings.IndexByte(s, 0) < 0 }

// isResourceID accepts characters that need no escaping in a path or in JSON.
func isResourceID(s string) bool { return limits.IsName(s) && !strings.Contains(s, ".") }

// truncated returns x with texts of at most maxText bytes.
func (x *Origin) truncated() *Origin {
	if x == nil {
		return nil
	}
	return &Origin{Route: truncate(x.Route), Method: truncate(x.Method), Path: truncate(x.Path), Node: truncate(x.Node), Settles: x.Settles, Repeat: x.Repeat}
}

func truncate(s string) string {
	if len(s) <= maxText {
		return s
	}
	return strings.ToValidUTF8(s[:maxText], "") // drops half a character at the end
}
