package main

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"
)

const (
	ledgerPage  = 1 << 16 // keys of a page
	ledgerPages = 1 << 12
)

// ledger numbers the created keys, and keeps a digest of the first answer to each. That takes 8
// bytes per key, and is enough to check later that a repeated answer is the same. Requests are not
// kept: number 7 always gives the same key and body. Pages are allocated as the keys are created.
type ledger struct {
	next  atomic.Uint64 // number of the next key
	mu    sync.Mutex    // held to add a page
	pages [ledgerPages]atomic.Pointer[[ledgerPage]atomic.Uint64]
}

// take returns the number of the next key to create. There are at most
// ledgerPage*ledgerPages.
func (l *ledger) take() uint64 { return l.next.Add(1) - 1 }

// store records the first answer to a key.
func (l *ledger) store(number uint64, body []byte) {
	at := &l.pages[number/ledgerPage]
	page := at.Load()
	if page == nil {
		l.mu.Lock()
		if page = at.Load(); page == nil {
			page = new([ledgerPage]atomic.Uint64)
			at.Store(page)
		}
		l.mu.Unlock()
	}
	page[number%ledgerPage].Store(digest(body))
}

// compare reports whether the first answer to a key is known, and whether it was body.
func (l *ledger) compare(number uint64, body []byte) (known, same bool) {
	page := l.pages[number/ledgerPage].Load()
	if page == nil {
		return false, false
	}
	sum := page[number%ledgerPage].Load()
	return sum != 0, sum == digest(body)
}

// pick returns a random key among the newest ones whose answer is known. It returns false
// if it finds none in 100 tries.
func (l *ledger) pick(random *rand.Rand, newest uint64) (uint64, bool) {
	const tries = 100
	total := l.next.Load()
	for range tries {
		if total == 0 {
			break
		}
		number := total - 1 - random.Uint64N(min(total, newest))
		if known, _ := l.compare(number, nil); known {
			return number, true
		}
	}
	return 0, false
}

// digest never returns 0, which stands for an unknown answer.
func digest(body []byte) uint64 { return max(1, xxhash.Sum64(body)) }
