package cluster

import (
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

// Only n3 sees the uses. It stops without a drain, as in a crash.
func TestUsesOfATokenSurviveTheCrashOfTheirNode(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		c.changeToken(0, tokenOf("a", "shop"))
		useAndCrash := func(secrets ...string) (usedAt int64, known TokenUses) {
			t.Helper()
			for _, secret := range secrets {
				usedAt = c.nodes[2].Now()
				if token, err := c.nodes[2].Authenticate(t.Context(), fsm.TokenText("a", secret)); token == nil {
					t.Fatalf("the token is refused: %v", err)
				}
				time.Sleep(1100 * time.Millisecond)
			}
			c.restart(2)
			c.awaitReady()
			return usedAt, c.nodes[0].ExchangeTokenUses(t.Context())
		}
		if at, known := useAndCrash("secret"); known.Last["a"] < at {
			t.Errorf("after the first use, at %d, the uses are %v", at, known)
		}
		time.Sleep(70 * time.Second)
		if at, known := useAndCrash("secret"); known.Last["a"] < at {
			t.Errorf("after a use at %d, which ends a pause, the uses are %v", at, known)
		}
		c.changeToken(0, &fsm.Command{Kind: fsm.Kind_ROTATE_TOKEN, Ttl: time.Hour.Milliseconds(), Token: &fsm.Token{
			Id: "a", Secrets: []*fsm.Secret{{Digest: fsm.SecretDigest(fsm.TokenText("a", "new"))}},
		}})
		if at, known := useAndCrash("new", "secret"); known.OldSecretUsed(c.nodes[0].Tokens()[0]) < at {
			t.Errorf("after a use of the old secret, at %d, the uses are %v", at, known)
		}
	})
}

func TestABusyTokenCausesNoExchangeEverySecond(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		c.changeToken(0, tokenOf("a", "shop"))
		heard := map[int64]bool{}
		for range 40 {
			if _, err := c.nodes[2].Authenticate(t.Context(), fsm.TokenText("a", "secret")); err != nil {
				t.Fatal(err)
			}
			time.Sleep(1100 * time.Millisecond)
			heard[c.nodes[0].uses.known().Last["a"]] = true
		}
		if len(heard) > 3 { // the first use, and the echo of each peer
			t.Errorf("in 44 s, n1 has heard of %d uses", len(heard))
		}
	})
}
