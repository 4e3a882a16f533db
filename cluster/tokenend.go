package cluster

import (
	"time"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
)

const (
	oldSecretInUse = 15 * time.Minute
	tokenInUse     = 7 * 24 * time.Hour
	expiryNotice   = 14 * 24 * time.Hour
)

// endingSecrets returns the secrets of tokens that are ending at now. All times are Unix milliseconds.
// The first of a token's Secrets is the current one. The others were replaced by rotations.
func endingSecrets(tokens []*fsm.Token, uses TokenUses, now int64) (ending []status.EndingToken) {
	for _, t := range tokens {
		if used := uses.OldSecretUsed(t); len(t.Secrets) > 1 && now-used < oldSecretInUse.Milliseconds() {
			// If several secrets were replaced, the one in use may be the oldest that still works.
			ends := t.Secrets[1].ExpiresAt
			for _, s := range t.Secrets[2:] {
				if s.ExpiresAt > used {
					ends = min(ends, s.ExpiresAt)
				}
			}
			ending = append(ending, status.EndingToken{Name: t.Name, Secret: status.OldSecret, EndsAt: status.Stamp(ends), UsedAt: status.Stamp(used)})
		}
		notice := min(expiryNotice.Milliseconds(), (t.ExpiresAt-t.CreatedAt)/3)
		expiresSoon := t.ExpiresAt != 0 && t.ExpiresAt-now < notice
		if used := uses.Last[t.Id]; expiresSoon && now-used < tokenInUse.Milliseconds() {
			ending = append(ending, status.EndingToken{Name: t.Name, Secret: status.CurrentSecret, EndsAt: status.Stamp(t.ExpiresAt), UsedAt: status.Stamp(used)})
		}
	}
	return ending
}
