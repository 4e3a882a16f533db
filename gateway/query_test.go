package gateway

import (
	"net/http"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestTheOrderOfRepeatedQueryValuesCounts(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Routes = []Route{{Path: "/canonical", Canonical: new(true)}} })
		for _, path := range []string{"/x", "/canonical"} {
			for key, order := range map[string][2]string{"sorted": {"stop=a&stop=b", "stop=b&stop=a"}, "unsorted": {"stop=b&stop=a", "stop=a&stop=b"}} {
				g.send(0, post(path+"?"+order[0]+"&by=car", path+key, "x")).wants(200).first()
				g.send(0, post(path+"?by=car&"+order[0], path+key, "x")).wants(200).replay()
				g.send(0, post(path+"?"+order[1]+"&by=car", path+key, "x")).wantsProblem(422, "key-reused")
			}
		}
	})
}

// storedByRelease0180 records a response with the fingerprints that release 0.18.0 gave a request. second may be nil.
func (g *rig) storedByRelease0180(key string, fingerprint, second []byte) {
	g.t.Helper()
	o, err := g.nodes[0].Begin(g.t.Context(), &fsm.Command{
		Kind: fsm.Kind_CLAIM, Surface: fsm.Surface_SURFACE_GATEWAY, Level: fsm.SpellingLevel, Namespace: protocol.DefaultNamespace, Key: key,
		Fingerprint: fingerprint, FormerFingerprint: second, Lease: 60_000, Ttl: 3_600_000, OnLapse: fsm.OnLapse_BLOCK,
	}, 0)
	if err != nil || o.Code != fsm.Code_GRANTED {
		g.t.Fatalf("claim: %v, %v", o, err)
	}
	g.complete(fsm.Key{Namespace: protocol.DefaultNamespace, Key: key}, o.Record.Fence, "done")
}

// fingerprintOfRelease0180 is that of a POST whose body is compared byte by byte.
func fingerprintOfRelease0180(path, sortedQuery, media, body string) []byte {
	d := protocol.NewDigest()
	_, _ = d.Write([]byte{2})
	for _, part := range []string{http.MethodPost, path, sortedQuery, media, body} {
		d.Add([]byte(part))
	}
	return d.Sum(nil)
}

func TestARetryWithRepeatedQueryValuesFindsTheRecordOfRelease0180(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, nil)
		g.storedByRelease0180("k", fingerprintOfRelease0180("/x", "by=car&stop=a&stop=b", "", "x"), nil)
		g.send(0, post("/x?stop=b&stop=a&by=car", "k", "x")).wants(200).replay().wantsBody("done")
	})
}

func TestRepeatedQueryValuesAreReplayedWhileAPresetIsAdded(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		started := 0
		g := startRig(t, 2, func(c *Config) {
			if started++; started == 2 {
				c.Routes = []Route{{Path: "/charges", Settings: payment}}
			}
		})
		for first, key := range []string{"without-" + uuid, "with-" + uuid} {
			send := func(gateway int, query string) *reply {
				return g.send(gateway, post("/charges?"+query, key, `{"b": 1, "a": 2}`, "Content-Type", "application/json"))
			}
			send(first, "stop=b&stop=a").wants(200).first()
			send(1-first, "stop=b&stop=a").wants(200).replay()
			send(1-first, "stop=a&stop=b").wantsProblem(422, "key-reused")
		}
	})
}
