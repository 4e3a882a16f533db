// This file has the operation of `onced-bench compare --batch`: one call that stores many new keys.

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	library "github.com/onced/onced/client"
	"github.com/onced/onced/tools/cmd/onced-bench/peers"
)

// keyInBatch returns the number of key i in an operation. With 100 keys in a batch, a caller's operation 2
// stores the keys 200 to 299 of its range (firstKeyNumber).
func keyInBatch(operation uint64, i, keys int) uint64 {
	turn := uint64(uint32(operation))
	return operation - turn + turn*uint64(keys) + uint64(i)
}

// createBatch returns the operation of one caller. c must be a peers.Batcher.
func (b *bench) createBatch(c peers.Conn) operation {
	batcher, keys, values := c.(peers.Batcher), make([]string, b.options.batch), make([][]byte, b.options.batch)
	return func(ctx context.Context, number uint64) (outcome, error) {
		ctx, cancel := context.WithTimeout(ctx, b.options.Timeout)
		defer cancel()
		for i := range keys {
			key := keyInBatch(number, i, len(keys))
			keys[i], values[i] = string(b.generator.appendKey(nil, key)), b.generator.appendData(values[i][:0], key)
		}
		switch err := batcher.CreateAll(ctx, keys, values); {
		case errors.Is(err, context.DeadlineExceeded):
			return timedOut, err
		case err != nil:
			return connectionError, err
		}
		return done, nil
	}
}

// CreateAll implements peers.Batcher.
func (c oncedConn) CreateAll(ctx context.Context, keys []string, values [][]byte) error {
	creates := make([]library.Create, len(keys))
	for i, key := range keys {
		creates[i] = library.Create{Data: json.RawMessage(values[i]), Key: key}
	}
	for i, o := range c.library.CreateResources(ctx, creates) {
		switch {
		case o.Err != nil:
			return o.Err
		case o.Replayed:
			return errNotNew
		case !bytes.Equal(o.Data, values[i]):
			return fmt.Errorf("kept %.200q, sent was %.200q", o.Data, values[i])
		}
	}
	return nil
}
