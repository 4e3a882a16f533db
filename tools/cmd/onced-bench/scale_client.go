package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"
)

// claimedKeysBase is the first key number that claimWithTTL uses. The ledger's numbers are lower.
const claimedKeysBase = uint64(1) << 62

// ledgerClient is one connection of a benchmark with millions of keys. The ledger numbers the keys,
// and keeps a digest of the first answer to each. So when the client repeats a request, it can
// check that the answer is the same. Only one goroutine may use it.
type ledgerClient struct {
	*operator
	ledger *ledger
	random *rand.Rand
}

// create creates the next key of the ledger. It ignores the number that the load gives each
// operation.
func (k *ledgerClient) create(ctx context.Context, _ uint64) (outcome, error) {
	return k.createNumber(ctx, k.ledger.take(), false)
}

// createNumber creates a key of the ledger. The answer may be a replay only if isRetry is true.
func (k *ledgerClient) createNumber(ctx context.Context, number uint64, isRetry bool) (outcome, error) {
	a, data, err := k.postCreate(ctx, number)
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
		k.ledger.store(number, a.Body)
	}
	return result, detail
}

// createNextWithRetry creates the next key of the ledger. It tries up to 40 times, unless an
// answer is wrong.
func (k *ledgerClient) createNextWithRetry(ctx context.Context) error {
	const attempts, pause = 40, 250 * time.Millisecond
	number := k.ledger.take()
	var detail error
	for i := range attempts {
		var result outcome
		if result, detail = k.createNumber(ctx, number, i > 0); result == done {
			return nil
		}
		if result == wrong {
			break
		}
		if err := sleepUntil(ctx, time.Now().Add(pause)); err != nil {
			return err
		}
	}
	return fmt.Errorf("create key %d: %w", number, detail)
}

// replay repeats the request of a random key of the ledger.
func (k *ledgerClient) replay(ctx context.Context, _ uint64) (outcome, error) {
	return k.replayOf(ctx, math.MaxUint64)
}

// newestKeys is the range of recent keys. Most retries come soon after the first request.
const newestKeys = 10_000

// replayNewest repeats the request of a random recent key.
func (k *ledgerClient) replayNewest(ctx context.Context, _ uint64) (outcome, error) {
	return k.replayOf(ctx, newestKeys)
}

// replayOf repeats the request of a random key among the newest ones, and checks that the
// answer is the first one, byte for byte.
func (k *ledgerClient) replayOf(ctx context.Context, newest uint64) (outcome, error) {
	number, found := k.ledger.pick(k.random, newest)
	if !found {
		return wrong, errors.New("there is no key to replay")
	}
	a, _, err := k.postCreate(ctx, number)
	if result, err := checkReplay(a, err); result != done {
		return result, fmt.Errorf("key %d: %w", number, err)
	}
	if _, same := k.ledger.compare(number, a.Body); !same {
		return wrong, fmt.Errorf("key %d was answered %.200q, which is not its first answer", number, a.Body)
	}
	return done, nil
}

// claimWithTTL returns an operation that claims and completes a key with this ttl. So keys can
// expire while the benchmark runs. If the operation takes longer than the ttl, the key may have
// expired before the completion. A refused completion then counts as late, not as an error.
func (k *ledgerClient) claimWithTTL(ttl func() time.Duration) operation {
	return func(ctx context.Context, number uint64) (outcome, error) {
		lasts := max(ttl(), time.Second).Round(time.Millisecond)
		k.body = append(k.body[:0], `{"lease":"30s","ttl":"`...)
		k.body = append(k.body, lasts.String()...)
		k.body = append(k.body, `"}`...)
		begun := time.Now().Round(0) // use the wall clock, like the nodes: it also advances while the machine is suspended
		result, detail := k.claimAndComplete(ctx, claimedKeysBase|number)
		took := time.Since(begun)
		if refused := result == "409" || result == "503"; refused && k.granted && took >= lasts {
			return late, fmt.Errorf("after %s, for a key that lasts %s: %w", took, lasts, detail)
		}
		return result, detail
	}
}
