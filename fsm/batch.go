package fsm

import (
	"math"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
)

// A BATCH takes many creates through the cluster as one command: they share a frame, a timeout and a log entry, and keep
// their order however often the command is sent. Each is applied as it would be alone, so a batch is not atomic.

// NewBatch returns the command for creates, which must have a Resource. A single create needs no batch.
func NewBatch(creates []*Command) *Command {
	if len(creates) == 1 {
		return creates[0]
	}
	return &Command{Kind: Kind_BATCH, Creates: creates}
}

// NeedsNewID reports whether the state machine chooses ids for c. It recognizes the copies of such a command only until its NotAfter.
func (c *Command) NeedsNewID() bool { return c.Resource != nil || c.Kind == Kind_BATCH }

// CountOf returns the number of creates in an encoded BATCH, without decoding them. For any other command it returns 1.
func CountOf(command []byte) (count int) {
	const createsField = 46
	if KindOf(command) != Kind_BATCH {
		return 1
	}
	for len(command) > 0 {
		number, _, n := protowire.ConsumeField(command)
		if n < 0 {
			break
		}
		if command = command[n:]; number == createsField {
			count++
		}
	}
	return max(count, 1)
}

func (c *Command) invalidBatch() string {
	if slices.ContainsFunc(c.Creates, func(each *Command) bool { return each.Kind != Kind_CREATE || each.Resource == nil }) {
		return "a batch has only creates with data"
	}
	return ""
}

// applyCreates applies a BATCH. If the unique fields changed while the batch was made, a create may be OUTDATED, and is
// sent again. Then so are the new keys after it, which would otherwise overtake it.
func (t *transaction) applyCreates(batch *Command) (*Outcome, error) {
	o := &Outcome{Code: Code_OK, Outcomes: make([]*Outcome, len(batch.Creates))}
	outdated := false
	for i, c := range batch.Creates {
		if outdated = outdated || c.UniqueVersion != t.meta.UniqueVersion; outdated {
			c.UniqueVersion = math.MaxUint64
		}
		c.NotAfter = batch.NotAfter
		var err error
		if o.Outcomes[i], err = t.applyCommand(c); err != nil {
			return nil, err
		}
	}
	return o, nil
}
