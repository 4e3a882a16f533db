package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"
)

// ledgerClient is one connection of a benchmark with millions of keys. The ledger numbers the keys,
// and keeps a digest of the first answer to each. So when the client repeats a request, it can
// check that the answer is the same. Only one goroutine may use a ledgerClient.
//
// This ledger is a table in memory (scale_ledger.go), not the ledger that a service keeps for settling.
type ledgerClient struct {
	*operator // builds and sends the requests
	ledger    *ledger
	random    *rand.Rand
}

// create creates the next key of the ledger. It ignores the number that the load gives each
// operation.
func (c *ledgerClient) create(ctx context.Context, _ uint64) (outcome, error) {
	return c.createNumber(ctx, c.ledger.take(), false)
}

// createNumber creates a key of the ledger. The answer may be a replay only if isRetry is true.
func (c *ledgerClient) createNumber(ctx context.Context, number uint64, isRetry bool) (outcome, error) {
	a, data, err := c.postCreate(ctx, number)
	switch {
	case err != nil:
		return outcomeOfError(err)
	case a.Status != 201:
		return outcomeOfStatus(a)
	case a.Replayed && !isRetry:
		return wrong, errors.New("a new key was answered with a replay")
	}
	result, detail := checkCreated(a, data)
	if result == done {
		c.ledger.store(number, a.Body)
	}
	return result, detail
}

// createNextWithRetry creates the next key of the ledger. It tries up to 40 times, unless an
// answer is wrong.
func (c *ledgerClient) createNextWithRetry(ctx context.Context) error {
	const attempts = 40
	tries := 0
	return createWithRetry(ctx, c.ledger.take(), attempts, func(ctx context.Context, number uint64) (outcome, error) {
		tries++
		return c.createNumber(ctx, number, tries > 1)
	})
}

// replay repeats the request of a random key of the ledger.
func (c *ledgerClient) replay(ctx context.Context, _ uint64) (outcome, error) {
	return c.replayOf(ctx, math.MaxUint64)
}

// newestKeys is how many keys count as recent. Most retries come soon after the first request.
const newestKeys = 10_000

// replayNewest repeats the request of a random recent key.
func (c *ledgerClient) replayNewest(ctx context.Context, _ uint64) (outcome, error) {
	return c.replayOf(ctx, newestKeys)
}

// replayOf repeats the request of a random key, and checks that the answer is the same as the first,
// byte for byte. With newest = 10,000 it picks among the 10,000 keys that were created last.
func (c *ledgerClient) replayOf(ctx context.Context, newest uint64) (outcome, error) {
	number, found := c.ledger.pick(c.random, newest)
	if !found {
		return wrong, errors.New("there is no key to replay")
	}
	a, _, err := c.postCreate(ctx, number)
	if result, err := checkReplay(a, err); result != done {
		return result, fmt.Errorf("key %d: %w", number, err)
	}
	if _, same := c.ledger.compare(number, a.Body); !same {
		return wrong, fmt.Errorf("key %d was answered %.200q, which is not its first answer", number, a.Body)
	}
	return done, nil
}

// claimedKeysBase is the first key number that claimWithTTL uses. The ledger's numbers are lower.
const claimedKeysBase = uint64(1) << 62

// claimWithTTL returns an operation that claims and completes a key. The key lasts for ttl(), but at
// least 1 s. So keys can expire while the benchmark runs. They are not in the ledger.
//
// If the operation takes longer than the ttl, the key may have expired before the completion. A
// refused completion then counts as late, not as an error.
func (c *ledgerClient) claimWithTTL(ttl func() time.Duration) operation {
	return func(ctx context.Context, number uint64) (outcome, error) {
		lasts := max(ttl(), time.Second).Round(time.Millisecond)
		c.body = append(c.body[:0], `{"lease":"30s","ttl":"`...)
		c.body = append(c.body, lasts.String()...)
		c.body = append(c.body, `"}`...)
		begun := time.Now().Round(0) // use the wall clock, like the nodes: it also advances while the machine is suspended
		result, detail := c.claimAndComplete(ctx, claimedKeysBase|number)
		took := time.Since(begun)
		completionRefused := c.granted && (result == "409" || result == "503") // granted: the claim succeeded
		if completionRefused && took >= lasts {
			return late, fmt.Errorf("after %s, for a key that lasts %s: %w", took, lasts, detail)
		}
		return result, detail
	}
}
