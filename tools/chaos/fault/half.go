package fault

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/internal/tests/netns"
)

// The faults in this file leave a part half dead: it still responds, but does not do its work.
//
// Each function gets the current leader, puts its fault in place, and returns (a strike, see
// strike.go). It registers how to undo the fault with f.onHeal. With f.addEvidence it records what
// shows that the fault had an effect.

// cutOffLeader cuts the leader off from its peers. Clients still reach it.
func cutOffLeader(ctx context.Context, f *injection, leader *Node) error {
	return f.cutOff(ctx, leader)
}

// cutOffFollower does the same to a follower.
func cutOffFollower(ctx context.Context, f *injection, leader *Node) error {
	return f.cutOff(ctx, f.followers(leader)[0])
}

func (f *injection) cutOff(ctx context.Context, n *Node) error {
	f.affects(n)
	if f.relays != nil {
		heal := f.relays.Partition(n.ID)
		f.onHeal(func(context.Context) error {
			if held := heal(); held > 0 {
				f.addEvidence("%d bytes were held", held)
			}
			return nil
		})
		return nil
	}
	_, err := f.cut(ctx, netns.Both(n.Host, f.net.Others(n.Host)...)...)
	return err
}

// followers returns all nodes but the leader, in random order.
func (f *injection) followers(leader *Node) []*Node {
	rest := f.others(leader)
	f.chance.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	return rest
}

// leaderHangsUp closes every connection that a peer makes to the leader, as a broken sidecar does.
// The leader's own connections work, so its followers still hear it.
func leaderHangsUp(ctx context.Context, f *injection, leader *Node) error {
	return f.hangUp(ctx, leader, allConnections)
}

func leaderHangsUpUntilReplaced(ctx context.Context, f *injection, leader *Node) error {
	if err := leaderHangsUp(ctx, f, leader); err != nil {
		return err
	}
	return f.awaitNewLeader(ctx, leader)
}

// killBehindProxy kills a leader whose port still accepts connections, as it does behind a TCP
// proxy. So no dial is refused.
func killBehindProxy(ctx context.Context, f *injection, leader *Node) error {
	if err := f.hangUp(ctx, leader, onlyNewConnections); err != nil {
		return err
	}
	return f.kill(ctx, leader)
}

// The values of hangUp's argument resetExisting.
const onlyNewConnections, allConnections = false, true

// hangUp makes the raft port of n accept connections and close them at once. With resetExisting,
// it also resets those that are open.
func (f *injection) hangUp(ctx context.Context, n *Node, resetExisting bool) error {
	f.affects(n)
	port, err := n.Host.HangUpOn(ctx, raftPort, resetExisting)
	if err != nil {
		return err
	}
	f.onHeal(func(ctx context.Context) error {
		closed, err := port.Heal(ctx)
		if closed > 0 {
			f.addEvidence("%d connections to %s were accepted and closed", closed, n.Name())
		}
		return err
	})
	return nil
}

// slowSyncs makes every sync of every node slow. The leader is the last to become slow, and the
// first to recover, so there is never a faster majority that should replace it.
func slowSyncs(_ context.Context, f *injection, leader *Node) error {
	for _, n := range append(f.others(leader), leader) {
		if err := f.delaySyncs(n); err != nil {
			return err
		}
	}
	return nil
}

// slowFollower makes the syncs of one follower slow, and kills another.
func slowFollower(ctx context.Context, f *injection, leader *Node) error {
	rest := f.followers(leader)
	if err := f.delaySyncs(rest[0]); err != nil {
		return err
	}
	f.affects(rest[1])
	return f.kill(ctx, rest[1])
}

// anySlowSyncs is slowFollower or slowSyncs, at random.
func anySlowSyncs(ctx context.Context, f *injection, leader *Node) error {
	if f.chance.IntN(2) == 0 {
		return slowFollower(ctx, f, leader)
	}
	return slowSyncs(ctx, f, leader)
}

func (f *injection) delaySyncs(n *Node) error {
	f.affects(n)
	by := cmp.Or(f.options.SyncTime, 350*time.Millisecond)
	d, err := n.Delay("fsync,fdatasync", by)
	if err != nil {
		return err
	}
	f.onHeal(func(context.Context) error {
		if syncs := d.End(); syncs > 0 {
			f.addEvidence("%d syncs of %s took %v", syncs, n.Name(), by)
		}
		return nil
	})
	return nil
}

// killWhileDNSFails kills the leader while the name server loses percent of its responses.
func killWhileDNSFails(percent int64) func(context.Context, *injection, *Node) error {
	return func(ctx context.Context, f *injection, leader *Node) error {
		f.affects(leader)
		f.loseResponses(percent)
		return f.kill(ctx, leader)
	}
}

// slowRead is added to each read of a node's tables, the files with its keys. So a small store
// loads like a large one: 250 reads take 15 s.
const slowRead = 60 * time.Millisecond

// loadingNode kills the leader while the follower with the longer log is still loading its keys:
//
//  1. One follower, the loader, restarts with slow reads.
//  2. The leader commits an entry with the loader alone, and is killed.
//  3. The other follower is behind. It must get that entry from the loader, and lead.
func loadingNode(ctx context.Context, f *injection, leader *Node) error {
	rest := f.followers(leader)
	loader, behind := rest[0], rest[1]
	f.affects(leader, loader)
	if err := f.restartSlowly(ctx, loader); err != nil {
		return err
	}
	if _, err := f.cut(ctx, netns.OutOf(leader.Host, behind.Host)...); err != nil {
		return err
	}
	bound, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// The claim may fail on a busy machine. The leader is killed anyway.
	if _, err := leader.Call(bound, http.MethodPost, "/v1/keys/"+rand.Text()+"/claim", `{"fingerprint":"longer log","on_lapse":"retry"}`); err == nil {
		f.addEvidence("%s had a longer log than %s", loader.Name(), behind.Name())
	}
	return f.kill(ctx, leader)
}

// restartSlowly kills n and starts it with slow reads. It returns when n follows a leader again.
func (f *injection) restartSlowly(ctx context.Context, n *Node) error {
	if err := n.Kill(ctx); err != nil {
		return err
	}
	tables, _ := n.tables()
	if err := errors.Join(n.Start(), n.Pause()); err != nil { // so that it reads nothing before strace attaches
		return err
	}
	delay, err := n.Delay("pread64", slowRead, tables...)
	f.onHeal(func(ctx context.Context) error {
		if n.loading(ctx) {
			f.addEvidence("%s was loading its keys to the end", n.Name())
		}
		delay.End()
		return nil
	})
	if err := errors.Join(err, n.Resume()); err != nil {
		return err
	}
	bound, cancel := context.WithTimeout(ctx, readyWithin)
	defer cancel()
	return await(bound, n.Name()+" to follow a leader", func() bool {
		v, err := n.View(bound)
		return err == nil && v.Leader != ""
	})
}

// storeAndLoad is loadingNode for a cluster that may have few keys.
func storeAndLoad(ctx context.Context, f *injection) error {
	if err := f.StoreKeys(ctx); err != nil {
		return err
	}
	return fromStrike(loadingNode)(ctx, f)
}

// StoreKeys makes sure that every node has enough keys in its tables for loadingNode: 8 MB, which
// take some 250 reads. The rest of a start takes far fewer. If a node has less, StoreKeys creates
// keys, and restarts each node, which then writes them to its tables.
func (c *Cluster) StoreKeys(ctx context.Context) error {
	if !slices.ContainsFunc(c.Nodes, func(n *Node) bool { _, size := n.tables(); return size < 8e6 }) {
		return nil
	}
	const workers, keysEach = 8, 36
	var storing sync.WaitGroup
	for w := range workers {
		storing.Go(func() {
			for range keysEach {
				_ = c.Nodes[w%len(c.Nodes)].storeKey(ctx) // one that fails only leaves fewer keys
			}
		})
	}
	storing.Wait()
	for _, n := range c.Nodes {
		if _, err := n.Terminate(ctx); err != nil {
			return err
		}
		if err := c.Heal(ctx); err != nil {
			return err
		}
	}
	return c.AwaitCalm(ctx)
}

// storeKey completes a new key with 32 KB that do not compress well.
func (n *Node) storeKey(ctx context.Context) error {
	path := "/v1/keys/" + rand.Text()
	response, err := n.Call(ctx, http.MethodPost, path+"/claim", `{"fingerprint":"stored","ttl":"1h","on_lapse":"retry"}`)
	if err != nil {
		return err
	}
	var claim struct{ Fence json.RawMessage }
	if err := json.Unmarshal(response, &claim); err != nil {
		return err
	}
	noise := make([]byte, 24<<10)
	rand.Read(noise)
	_, err = n.Call(ctx, http.MethodPost, path+"/complete",
		fmt.Sprintf(`{"fence":%s,"response":{"status":200,"body":%q}}`, claim.Fence, base64.StdEncoding.EncodeToString(noise)))
	return err
}

// tables returns the files with the node's keys, and their size in bytes.
func (n *Node) tables() (files []string, size int64) {
	files, _ = filepath.Glob(filepath.Join(n.DataDir, "state/*/*.sst")) // the pattern is valid
	for _, file := range files {
		if info, err := os.Stat(file); err == nil {
			size += info.Size()
		}
	}
	return files, size
}

// loading reports whether the node says that it is loading its keys.
func (n *Node) loading(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := n.Call(ctx, http.MethodGet, "/readyz", "")
	return err != nil && strings.Contains(err.Error(), "loading its keys")
}
