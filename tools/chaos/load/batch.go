package load

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"slices"
	"sync/atomic"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/history"
)

// playBatch sends three to six creates as one batch. They have up to three keys, of which the first two share a unique
// value, and some have variant "b" of the data. Meanwhile another client may send one of the creates alone.
func (s *script) playBatch() {
	shared := s.email(s.chance)
	emails := []string{shared, shared, ""}
	keys := make([]*script, len(emails))
	var lines []callBuilder
	for range 3 + s.chance.below(4) {
		i, variant := s.chance.below(len(keys)), "a"
		if keys[i] == nil {
			keys[i] = s.newResourceScript(s.ctx, s.client)
			keys[i].data = keys[i].newData(emails[i], variant)
			s.rememberScript(keys[i]) // its key may be read again at the end
		} else if s.chance.withPercent(30) {
			variant = "b"
		}
		lines = append(lines, keys[i].create(keys[i].newData(emails[i], variant), variant, emails[i]))
	}
	concurrently(1+s.chance.below(2), func(i int) {
		if i == 1 {
			s.callWithRetries(lines[s.chance.below(len(lines))])
			return
		}
		calls := s.batchAt(s.cfg.Nodes[s.anyNode()], lines)
		if s.pause(); slices.ContainsFunc(calls, shouldRetry) || s.chance.withPercent(30) {
			calls = s.batchAt(s.cfg.Nodes[s.anyNode()], lines)
		}
		for _, c := range calls {
			if c.OK() {
				s.rememberResource(c.Response.Resource, c.Key)
			}
		}
	})
	s.callWithRetries(lines[0]) // alone, it must get the same response
}

// batchAt sends creates as one batch, once, and records each in the history.
func (s *script) batchAt(node Node, lines []callBuilder) (calls []*history.Call) {
	r := request{method: http.MethodPost, url: node.API + protocol.BatchPath, header: http.Header{"Content-Type": {protocol.BatchMedia}}}
	for i, build := range lines {
		c, alone := build(node)
		calls = append(calls, c)
		c.ID, c.Index, c.Begin, c.End = s.callsMade.Add(1), i, s.cfg.Clock(), history.Never
		c.Batch = calls[0].ID
		r.body = history.AppendLine(r.body, c.Key, alone.body)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.ctx), s.cfg.Timeout)
	defer cancel()
	var sent atomic.Bool
	err := s.sendBatch(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { sent.Store(true) }}), calls, r)
	for _, c := range calls {
		switch {
		case c.Response != nil:
			s.responses.Add(1)
		case !sent.Load() || errors.Is(err, errNoBatches):
			c.Failure = check.Unsent
		default:
			c.Failure = err.Error()
		}
		s.cfg.History.Call(c)
	}
	return calls
}

var errNoBatches = errors.New("the node's release has no batches")

// sendBatch gives each call its response when that arrives. It returns the error for those that get none.
func (l *Load) sendBatch(ctx context.Context, calls []*history.Call, r request) error {
	res, err := l.open(ctx, calls[0], r)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	end := func(c *history.Call, status int, header http.Header, body []byte) {
		if response, err := responseOf(history.Create, status, header, body); err == nil {
			c.End, c.Response = l.cfg.Clock(), response
		}
	}
	if res.StatusCode == http.StatusNotFound {
		return errNoBatches
	}
	if res.StatusCode != http.StatusOK { // it is the response to each create
		body, err := io.ReadAll(res.Body)
		if err != nil {
			return fmt.Errorf("read response: %w", err)
		}
		for _, c := range calls {
			end(c, res.StatusCode, res.Header, body)
		}
	}
	for lines := bufio.NewReader(res.Body); ; {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			return fmt.Errorf("read result: %w", err)
		}
		result, header, err := history.ReadResult(line, len(calls))
		if err != nil {
			return err
		}
		end(calls[result.Index], result.Status, header, []byte(result.Body))
	}
}
