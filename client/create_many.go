package client

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"

	"github.com/onced/onced/internal/protocol"
)

// Create has the arguments of one create of [Client.CreateResources].
type Create struct {
	Data any
	CreateOptions
}

// CreateOutcome has what [Client.CreateResource] would return: the result, or else the error.
type CreateOutcome struct {
	*CreateResult
	Err error
}

// manyBytes ends a batch of CreateResources. It takes 0.4 s at 10 Mbit/s, and so does its response.
const manyBytes = 512 << 10

// CreateResources makes any number of creates, and returns the outcome of each, in their order. Each succeeds or fails
// like a call of [Client.CreateResource], so check each Err. They are not atomic.
//
// They take effect in their order: of two with the same key or unique value, the first wins. Only a create that has to be
// sent again, as after a failover, may be overtaken. AvoidNode has no effect.
//
// The creates are sent in batches of up to 1,000, one after the other. Config.Timeout applies to each batch. If one runs
// out of time, the later ones are not sent, and their creates get ErrUnavailable.
func (c *Client) CreateResources(ctx context.Context, creates []Create) []CreateOutcome {
	outcomes := make([]CreateOutcome, 0, len(creates))
	var stopped error
	for len(outcomes) < len(creates) {
		var all, valid []*creation
		for size := 0; size < manyBytes && len(all) < min(protocol.MaxBatchLines, len(creates)-len(outcomes)); {
			one, arguments := new(creation), creates[len(outcomes)+len(all)]
			if all = append(all, one); one.prepare(arguments.Data, arguments.CreateOptions) {
				valid, size = append(valid, one), size+len(one.body)
			}
		}
		if stopped == nil && len(valid) > 0 {
			valid, stopped = c.createTogether(ctx, valid)
		}
		for _, one := range valid { // left over, because the nodes take no such batch, or none responds
			if stopped != nil {
				one.fail(noResponse("the create was given up, because an earlier one has failed", stopped, hadNoEffect))
			} else if c.create(ctx, one); isWorthRetrying(one.Err) {
				stopped = one.Err
			}
		}
		for _, one := range all {
			outcomes = append(outcomes, one.CreateOutcome)
		}
	}
	return outcomes
}

func isWorthRetrying(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.worthRetrying()
}

// createTogether sends creates as one call, each try of which has those that still lack an outcome. It returns the creates
// that must be sent singly. Its error is that of a call that has run out of time.
func (c *Client) createTogether(ctx context.Context, open []*creation) (singly []*creation, stopped error) {
	q := &request{method: http.MethodPost, path: protocol.BatchPath, body: linesOf(open), want: http.StatusOK}
	q.readResults = func(n *node, body io.Reader) *Error {
		var again *Error // why a line must be sent again
		broken := c.readResults(body, len(open), func(result *protocol.BatchResult) {
			one := open[result.Index]
			response, failed := c.responseOfLine(result, one.value)
			if failed == nil {
				response.node = n.base
				if err := one.decode(response); err != nil {
					failed = noResponse("the response is malformed", err, mayHaveHadEffect)
				}
			}
			switch {
			case failed == nil:
			case failed.worthRetrying() && !errors.Is(failed, errOversized):
				failed.Ambiguous = failed.Ambiguous || again != nil && again.Ambiguous
				again, q.cutOff = failed, q.cutOff || result.CutOff
			default:
				failed.Ambiguous = failed.Ambiguous || q.ambiguous
				one.fail(failed)
			}
		})
		open = slices.DeleteFunc(open, func(one *creation) bool { return one.CreateResult != nil || one.Err != nil })
		q.body = linesOf(open)
		if broken != nil && len(open) > 0 {
			return broken
		}
		return again
	}
	err := c.call(ctx, q, func(*nodeResponse) error { return nil })
	failed, ok := errors.AsType[*Error](err)
	if !ok {
		return nil, nil
	}
	if failed.isLocal() || failed.Status == http.StatusRequestEntityTooLarge {
		for _, one := range open {
			one.ambiguous = failed.Ambiguous
		}
		return open, nil
	}
	for _, one := range open {
		one.fail(failed.clone())
	}
	if failed.worthRetrying() {
		return nil, failed
	}
	return nil, nil
}

func linesOf(creates []*creation) (body []byte) {
	for _, one := range creates {
		body = append(append(body, one.body...), '\n')
	}
	return body
}
