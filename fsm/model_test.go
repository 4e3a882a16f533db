package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// model is a second implementation of the contract, without store, index, counters or bytes. The
// machine must give the same outcomes.
type model struct {
	now       int64
	fence     uint64
	level     uint32
	records   map[string]*modelRecord // by namespace and key
	term      uint64                  // of the entry
	memories  map[string]int64        // request that removed something: remembered until
	uniques   map[string]string       // field and value: resource
	resources map[string]string       // id: key and body
	tokens    modelTokens
}

type modelRecord struct {
	state, request, attemptID, what, resp string
	from, note                            string
	purchase, sameAs, withheld            string // while it counts; a key; the code of a refusal
	fence, firstFence                     uint64
	createdAt, endedAt                    int64
	attempt                               int
	ttl, lease, claimedFor, ends          int64
	block, failed, delivered              bool
	maybeRan, released, tokenExpired      bool
	subject                               string
	fingerprints                          []string // of all requests that have had the record
	status                                int32
}

func newModel() *model {
	return &model{records: map[string]*modelRecord{}, memories: map[string]int64{}, uniques: map[string]string{}, resources: map[string]string{}, tokens: modelTokens{}}
}

func (x *modelRecord) String() string {
	state, same := x.state, ""
	if x.withheld == "cancelled" {
		state = x.withheld
	}
	if x.sameAs != "" {
		same = " same-as=" + x.sameAs
	}
	if x.maybeRan {
		same += " maybeRan"
	}
	s := fmt.Sprintf(" %s fence=%d attempt=%d", state, x.fence, x.attempt)
	if x.state == "claimed" {
		return s + fmt.Sprintf(" lease@%d", x.lease-start) + x.from + x.note + same
	}
	return s + fmt.Sprintf(" ends@%d", x.ends-start) + x.from + x.note + same + x.resp
}

func (x *modelRecord) finish(now int64, r *Response) string {
	x.state, x.failed, x.ends, x.resp = "completed", false, now+x.ttl, fmt.Sprintf(" %d:%s", r.Status, r.Body)
	x.from, x.note, x.endedAt, x.status, x.released = "", "", now, r.Status, false
	if r.Status/100 == 4 && !x.mayHaveRun() {
		x.purchase = ""
	}
	return "OK" + x.String()
}

func (x *modelRecord) mayHaveRun() bool { return x.maybeRan || x.attempt > 1 && !x.block }

// changed reports whether a request of the subject with this key counts in another place. A nil
// fingerprint stands for any.
func (m *model) changed(subject, place string, fingerprint *string) bool {
	_, key, _ := strings.Cut(place, "\x00")
	for other := range m.records {
		x := m.standing(other)
		switch {
		case x == nil, subject == "", x.subject != subject, other == place, !strings.HasSuffix(other, "\x00"+key):
		case fingerprint != nil && !slices.Contains(x.fingerprints, *fingerprint):
		case x.state == "completed" && !x.mayHaveRun() && (x.status/100 == 4 || x.status == 200 && x.tokenExpired):
		default:
			return true
		}
	}
	return false
}

// do returns the outcome of c, as brief writes it.
func (m *model) do(c *Command) string {
	if c.NotAfter != 0 && c.NotAfter < m.now || c.Term != 0 && c.Term != m.term {
		return "TOO_LATE"
	}
	if c.Token != nil {
		request := string(c.RequestId)
		if m.memories[request] > m.now {
			return "OK"
		}
		outcome := m.tokens.do(m.now, c)
		if m.level >= CopiesLevel && outcome == "OK" {
			m.memories[request] = m.now + 300_000
		}
		return outcome
	}
	place := c.Namespace + "\x00" + c.Key
	x := m.standing(place)
	switch c.Kind {
	case Kind_FEATURE_LEVEL:
		m.level = max(m.level, c.Level)
		return "OK"
	case Kind_EXPIRE:
		return m.expire(int(c.Limit))
	case Kind_CLAIM, Kind_CANCEL:
		former := c.FormerNamespace + "\x00" + c.Key
		y := m.standing(former)
		moved := y != nil && former != place && (x == nil || m.level < PaymentLevel)
		if moved {
			place, x = former, y
		}
		begin := m.begin
		if c.Kind == Kind_CANCEL {
			begin = m.cancel
		} else if c.Surface == Surface_SURFACE_GATEWAY && m.level >= SpellingLevel && c.Level < SpellingLevel && (x == nil || x.request != string(c.RequestId)) {
			return "OUTDATED"
		}
		if moved {
			code, rest, _ := strings.Cut(begin(c, place, x), " ")
			return strings.TrimSpace(code + " former " + rest)
		}
		return begin(c, place, x)
	case Kind_CREATE:
		return m.begin(c, place, x)
	case Kind_DELETE_RESOURCE:
		if creator := "ns\x00" + m.resources[c.ResourceId]; m.standing(creator) == nil {
			delete(m.records, creator)
		}
		delete(m.resources, c.ResourceId)
		maps.DeleteFunc(m.uniques, func(_, id string) bool { return id == c.ResourceId })
		return "OK"
	case Kind_READ:
		if x == nil {
			return "NOT_FOUND"
		}
		seen := *x
		seen.resp = ""
		if x.lapsed(m.now) {
			seen.state, seen.ends = "unknown", m.now+x.ttl
		}
		return "OK" + seen.String()
	case Kind_RELEASE:
		if c.Fence == 0 || c.Fence > m.fence || x != nil && x.fence == c.Fence && !x.released && (x.state == "completed" || c.Undelivered && (x.delivered || x.failed)) {
			return "STALE_FENCE"
		}
		switch {
		case x == nil || x.fence != c.Fence || x.released:
		case m.level >= CallerLevel && (c.MayHaveRun || x.mayHaveRun() || !x.block && !c.Undelivered && x.seenAt(m.now) == "unknown"):
			m.write(&Command{Kind: Kind_FAIL}, place, x)
			x.maybeRan, x.released, x.block = true, true, false
		case x.purchase != "" && x.mayHaveRun():
			m.write(&Command{Kind: Kind_FAIL}, place, x)
		default:
			delete(m.records, place)
		}
		return "OK"
	case Kind_RESOLVE, Kind_FORGET, Kind_ERASE:
		if (c.Kind == Kind_FORGET || c.Retry) && m.memories[string(c.RequestId)] > m.now {
			return "OK"
		}
		if x == nil {
			return "NOT_FOUND"
		}
	}
	if x == nil || x.fence != c.Fence || x.released && c.Kind != Kind_RESOLVE && c.Kind != Kind_FORGET && c.Kind != Kind_ERASE {
		return "STALE_FENCE"
	}
	return m.write(c, place, x)
}

// standing returns the record of a place, or nil if there is none or it has expired.
func (m *model) standing(place string) *modelRecord {
	x := m.records[place]
	if x != nil && x.state != "claimed" && x.ends <= m.now {
		return nil
	}
	return x
}

func (x *modelRecord) lapsed(now int64) bool { return x.state == "claimed" && x.lease <= now }

// write applies a command that has the current fence of x.
func (m *model) write(c *Command, place string, x *modelRecord) string {
	stands := x.state == "claimed" && !x.lapsed(m.now)
	body := ""
	if c.Response != nil {
		body = fmt.Sprintf(" %d:%s", c.Response.Status, c.Response.Body)
	}
	switch {
	case c.Kind == Kind_RENEW && stands:
		x.lease, x.delivered = max(x.lease, m.now+cmp.Or(c.Lease, x.claimedFor)), true
		return "OK" + x.String()
	case c.Kind == Kind_RENEW:
		return "STALE_FENCE"
	case c.Kind == Kind_ERASE && stands:
		return "IN_FLIGHT" + x.String()
	case c.Kind == Kind_ERASE && x.state != "completed":
		return "REFUSED the key has no response yet, and may get one when it is settled: settle it first"
	case c.Kind == Kind_ERASE && m.resources[strings.TrimPrefix(x.resp, " 201:")] != "":
		return "REFUSED the response is a resource of POST /create, so delete that first: DELETE /resources/" + strings.TrimPrefix(x.resp, " 201:")
	case c.Kind == Kind_ERASE:
		if x.withheld == "" {
			x.resp = fmt.Sprintf(" %d:", x.status)
		}
		return "OK" + x.String()
	case c.Kind == Kind_FORGET && (c.Force || !stands), c.Kind == Kind_RESOLVE && c.Retry && !stands && x.state != "completed":
		delete(m.records, place)
		m.memories[string(c.RequestId)] = m.now + 300_000
		return "OK"
	case c.Kind == Kind_FORGET, c.Kind == Kind_RESOLVE && stands:
		return "IN_FLIGHT" + x.String()
	case x.state == "completed" && body == x.resp && (c.Kind == Kind_COMPLETE || c.Kind == Kind_RESOLVE):
		return "OK" + x.String()
	case x.state == "completed":
		return "STALE_FENCE"
	case c.Kind == Kind_NOTE:
		x.note = fmt.Sprintf(" note=%s@%d", c.Note, m.now-start)
		return "OK" + x.String()
	case c.Kind == Kind_FAIL && x.state == "claimed":
		x.state, x.ends = "unknown", m.now+x.ttl
		fallthrough
	case c.Kind == Kind_FAIL:
		x.failed = true
		return "OK" + x.String()
	}
	return x.finish(m.now, c.Response)
}

// begin applies a CLAIM or CREATE that finds x.
func (m *model) begin(c *Command, place string, x *modelRecord) string {
	request, what := string(c.RequestId), c.Surface.String()+string(c.Fingerprint)
	fresh := &modelRecord{
		state: "claimed", request: request, attemptID: c.AttemptId, what: what, attempt: 1,
		ttl: c.Ttl, lease: m.now + c.Lease, claimedFor: c.Lease, block: c.OnLapse == OnLapse_BLOCK, createdAt: m.now,
		subject: string(c.Subject.GetId()), tokenExpired: c.Subject.GetExpired(), fingerprints: []string{string(c.Fingerprint)},
	}
	if c.Origin != nil {
		fresh.from = " from=" + c.Origin.Path
	}
	namespace, _, _ := strings.Cut(place, "\x00")
	lifted := x != nil && x.withheld == "same-request" && x.what == what && c.Same.GetAllow() == Key{namespace, x.sameAs}.Operation()
	if x != nil && !lifted {
		own := x.request == request
		switch {
		case x.withheld == "cancelled":
			return "REPLAY" + x.String()
		case x.withheld != "" && x.what == what && own:
			return "SAME_REQUEST" + x.String()
		case x.what != what && !(x.released && c.Kind == Kind_CLAIM && x.purchase == string(c.Same.GetPurchase())):
			if !strings.HasPrefix(x.what, c.Surface.String()) {
				return "KEY_REUSED other-api"
			}
			return "KEY_REUSED other-fingerprint"
		case x.state == "completed" && own && c.Kind == Kind_CREATE:
			return "CREATED" + x.String()
		case x.state == "completed":
			return "REPLAY" + x.String()
		case x.state == "claimed" && m.now < x.lease && own:
			return "GRANTED" + x.String()
		case x.state == "claimed" && m.now < x.lease && x.attemptID == c.AttemptId && c.AttemptId != "":
			x.delivered = true
			return "GRANTED repeated" + x.String()
		case x.state == "claimed" && m.now < x.lease:
			return "IN_FLIGHT" + x.String()
		case x.block && (!own || x.failed || x.delivered):
			if x.state == "claimed" {
				x.state, x.ends = "unknown", m.now+x.ttl
			}
			return "OUTCOME_UNKNOWN" + x.String()
		}
		fresh.attempt, fresh.createdAt = x.attempt+1, x.createdAt
		fresh.purchase, fresh.sameAs, fresh.firstFence = x.purchase, x.sameAs, x.firstFence
		fresh.maybeRan = m.level >= CallerLevel && (x.maybeRan || !x.block)
		if x.subject != "" {
			fresh.subject, fresh.fingerprints = x.subject, append(fresh.fingerprints, x.fingerprints...)
		}
	}
	if m.changed(fresh.subject, place, &fresh.fingerprints[0]) {
		return "CREDENTIAL_CHANGED"
	}
	if c.Same != nil && fresh.purchase == "" {
		fresh.purchase, fresh.firstFence = string(c.Same.Purchase), m.fence+1
		if x == nil || lifted {
			key, earlier := m.earlier(c, place)
			if earlier != nil && c.Same.Refuse && c.Same.Allow != (Key{namespace, key}).Operation() {
				m.withhold(c, place, fresh, "same-request", fmt.Sprintf(" same-request %.4s %s@%d", Key{namespace, key}.Operation(), earlier.seenAt(m.now), earlier.createdAt-start))
				fresh.sameAs = key
				return "SAME_REQUEST" + fresh.String()
			}
			fresh.sameAs = key
		}
	}
	resp := c.Response
	if c.Kind == Kind_CREATE {
		for _, u := range c.Uniques {
			if id := m.uniques[u.Field+string(u.Value)]; id != "" && id != c.ResourceId {
				resp = &Response{Status: 409, Body: []byte(duplicateBody(id))}
				if m.level >= UniqueLevel {
					resp.Body = fmt.Appendf(resp.Body[:len(resp.Body)-1], `,"field":%q}`, u.Field)
				}
				break
			}
		}
		if resp == c.Response {
			m.resources[c.ResourceId] = c.Key
			for _, u := range c.Uniques {
				m.uniques[u.Field+string(u.Value)] = c.ResourceId
			}
		}
	}
	m.fence++
	fresh.fence = m.fence
	m.records[place] = fresh
	if c.Kind == Kind_CREATE {
		fresh.finish(m.now, resp)
		return "CREATED" + fresh.String()
	}
	return "GRANTED" + fresh.String()
}

// earlier returns the latest earlier request that makes c a duplicate.
func (m *model) earlier(c *Command, place string) (key string, latest *modelRecord) {
	namespace, _, _ := strings.Cut(place, "\x00")
	for other := range m.records {
		in, name, _ := strings.Cut(other, "\x00")
		x := m.standing(other)
		switch {
		case x == nil, other == place, in != namespace, x.purchase != string(c.Same.Purchase):
		case x.state == "completed" && m.now-x.endedAt >= c.Same.Within:
		case latest == nil || x.firstFence > latest.firstFence:
			key, latest = name, x
		}
	}
	return key, latest
}

func (x *modelRecord) seenAt(now int64) string {
	if x.lapsed(now) {
		return "unknown"
	}
	return x.state
}

// withhold records in x that the request of c never runs.
func (m *model) withhold(c *Command, place string, x *modelRecord, code, resp string) {
	m.fence++
	x.fence, x.withheld, x.subject = m.fence, code, ""
	x.finish(m.now, &Response{Status: 409})
	x.resp = resp
	m.records[place] = x
}

func (m *model) cancel(c *Command, place string, x *modelRecord) string {
	switch {
	case x == nil || x.withheld != "":
		fresh := &modelRecord{request: string(c.RequestId), attempt: 1, ttl: c.Ttl}
		m.withhold(c, place, fresh, "cancelled", " cancelled")
		if x != nil {
			fresh.ends = max(fresh.ends, x.ends)
		}
		return "OK" + fresh.String()
	case x.state == "completed":
		seen := *x
		seen.resp, _, _ = strings.Cut(x.resp, ":")
		return "REPLAY" + seen.String() + ":"
	case !x.lapsed(m.now) && x.state == "claimed":
		return "IN_FLIGHT" + x.String()
	case x.state == "claimed":
		x.state, x.ends = "unknown", m.now+x.ttl
	}
	return "OUTCOME_UNKNOWN" + x.String()
}

func (m *model) expire(limit int) string {
	due := map[string]func(){}
	for k, x := range m.records {
		switch {
		case x.lapsed(m.now):
			due[fmt.Sprint(x.lease, "r", k)] = func() { x.state, x.ends = "unknown", m.now+x.ttl }
		case x.state != "claimed" && x.ends <= m.now:
			due[fmt.Sprint(x.ends, "r", k)] = func() { delete(m.records, k) }
		}
	}
	for request, ends := range m.memories {
		if ends <= m.now {
			due[fmt.Sprint(ends, "t", request)] = func() { delete(m.memories, request) }
		}
	}
	order := slices.Sorted(maps.Keys(due))
	order = order[:min(limit, len(order))]
	for _, k := range order {
		due[k]()
	}
	if len(order) == 0 {
		return "OK"
	}
	return fmt.Sprint("OK ", len(order))
}
