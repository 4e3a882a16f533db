// This file has the batches of the simulated clients. Each line is a call of its own.

package simulation

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/tools/chaos/history"
)

// createBatch sends two to five creates as one batch, in up to two tries. Some have key n or the one before, which other
// clients use too. The others have one of three new keys, of which the first two share an email address.
func (c *client) createBatch(n int64) {
	name := fmt.Sprintf("cb%d-%d", c.id, c.dice.below(1<<30))
	creates := make([]call, 2+c.dice.below(4))
	for i := range creates {
		if creates[i] = c.newCreate(max(0, n-int64(c.dice.below(2)))); c.dice.happens(0.7) {
			own := c.dice.below(3)
			creates[i].key, creates[i].unique = fmt.Sprint(name, "-", own), fmt.Sprint(name, "-", own/2, "@example.org")
		}
	}
	for range 2 {
		calls := c.doBatch(creates)
		if calls[0].ok() {
			c.useResource(calls[0])
		}
		if !slices.ContainsFunc(calls, func(line *call) bool { return !line.decided() }) || isClosed(c.stop) {
			return
		}
		c.pause(5*time.Millisecond, 50*time.Millisecond)
	}
}

// doBatch sends a batch to a random node, and records each of its creates.
func (c *client) doBatch(creates []call) (calls []*call) {
	r := request{method: http.MethodPost, path: protocol.BatchPath}
	for _, create := range creates {
		body, _ := json.Marshal(createRequest(create.key, create.variant, create.unique).body) // it has only maps and strings
		r.lines = history.AppendLine(r.lines, create.key, body)
	}
	h, batch, begin := c.anyHost(), uint64(c.id+1)<<32|uint64(c.dice.below(1<<30)), time.Now()
	for i, a := range c.splitResponse(c.send(h, r), len(creates)) {
		line := creates[i]
		line.batch, line.index = batch, i
		calls = append(calls, c.finish(&line, h, begin, a))
	}
	return calls
}

// splitResponse returns the response of each of so many creates. whole is that of their batch, or nil.
func (w *world) splitResponse(whole *response, creates int) []*response {
	if whole == nil || whole.status != http.StatusOK {
		return slices.Repeat([]*response{whole}, creates)
	}
	each := make([]*response, creates)
	for line := range bytes.Lines(whole.body) {
		result, header, err := history.ReadResult(line, creates)
		if err != nil || each[result.Index] != nil {
			w.violate("a batch got a wrong line, or a second one for a create: %s", line)
			continue
		}
		each[result.Index] = w.parseResponse(result.Status, header, []byte(result.Body))
		each[result.Index].flagged = whole.flagged
	}
	if slices.Contains(each, nil) {
		w.violate("the response to a batch of %d lacks a line: %s", creates, whole.body)
	}
	return each
}
