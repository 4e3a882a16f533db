package cluster

import (
	"time"

	"github.com/onced/onced/fsm"
)

// EndingToken is a secret that is in use, and will soon be refused. Its holder needs a new one
// before then. There are two kinds:
//
//   - "old": a rotation has replaced the secret, and it was used in the last 15 minutes.
//   - "current": the token expires within 14 days, or within a third of its life if that is less,
//     and it was used in the last 7 days. So a token for 90 days is ending from day 76, and one for
//     3 hours in its last hour.
//
// An expired secret stays in the list as long as its last use is within those 15 minutes or 7 days.
type EndingToken struct {
	Name   string `json:"name"`
	Secret string `json:"secret"`
	EndsAt Stamp  `json:"ends_at"`
	UsedAt Stamp  `json:"used_at"`
}

// OldSecret and CurrentSecret are the values of EndingToken.Secret.
const (
	OldSecret     = "old"
	CurrentSecret = "current"
)

const (
	oldSecretInUse = 15 * time.Minute
	tokenInUse     = 7 * 24 * time.Hour
	expiryNotice   = 14 * 24 * time.Hour
)

// endingSecrets returns the secrets of tokens that are ending at now. All times are Unix milliseconds.
// The first of a token's Secrets is the current one. The others were replaced by rotations.
func endingSecrets(tokens []*fsm.Token, uses TokenUses, now int64) (ending []EndingToken) {
	for _, t := range tokens {
		if used := uses.OldSecretUsed(t); len(t.Secrets) > 1 && now-used < oldSecretInUse.Milliseconds() {
			// If several secrets were replaced, the one in use may be the oldest that still works.
			ends := t.Secrets[1].ExpiresAt
			for _, s := range t.Secrets[2:] {
				if s.ExpiresAt > used {
					ends = min(ends, s.ExpiresAt)
				}
			}
			ending = append(ending, EndingToken{t.Name, OldSecret, Stamp(ends), Stamp(used)})
		}
		notice := min(expiryNotice.Milliseconds(), (t.ExpiresAt-t.CreatedAt)/3)
		expiresSoon := t.ExpiresAt != 0 && t.ExpiresAt-now < notice
		if used := uses.Last[t.Id]; expiresSoon && now-used < tokenInUse.Milliseconds() {
			ending = append(ending, EndingToken{t.Name, CurrentSecret, Stamp(t.ExpiresAt), Stamp(used)})
		}
	}
	return ending
}
