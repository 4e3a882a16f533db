package fault

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/tools/chaos/node"
)

// This fault injects other faults of the catalogue, so the catalogue's declaration cannot refer to it.
func init() {
	catalogue["damaged-voter"] = kind{run: damagedVoter, does: "other faults while a damaged node only votes"}
}

// ErrQuorumDown says that a quorum of the nodes was running, but served nothing. A run with this error is
// not valid, even if the same fault passes at another time.
var ErrQuorumDown = errors.New("a quorum did not recover")

// besideDamage are the faults that damagedVoter chooses from. None needs a follower that can lead or
// apply entries.
var besideDamage = []string{
	"kill-node", "kill-all", "pause-leader", "pause-follower", "pause-kill", "rolling-restart", "clock-step",
	"partition-node", "partition-leader", "partition-clients-reach-leader", "partition-bridge", "partition-one-way-in",
	"partition-one-way-out", "loss", "disk-stall", "power-cut-node", "power-cut-all",
}

// damagedVoter lets a node with a damaged store run on. It serves nothing, but it votes and stores the log,
// so it is part of every quorum while another node fails:
//
//  1. Two faults of besideDamage happen, one after the other.
//  2. The intact follower is replaced by an empty node, and then the leader is killed. The damaged node
//     must follow a leader that it has never applied a membership change for, and writes must work.
//
// In the end the damaged node is replaced too.
func damagedVoter(ctx context.Context, f *injection) error {
	damaged, _, err := f.randomFollower(ctx)
	if err != nil {
		return err
	}
	f.affects(damaged)
	damaged.mayBeDamaged = true
	counts := false // whether a fault had an effect while the node was damaged
	f.onHeal(func(ctx context.Context) error {
		err := f.Heal(ctx) // the others must be up to remove it
		damaged.mayBeDamaged = false
		err = errors.Join(err, f.replace(ctx, damaged))
		if !counts {
			f.evidence = nil
		}
		return err
	})
	possible := slices.DeleteFunc(slices.Clone(besideDamage), func(name string) bool { return !f.supports(catalogue[name]) })
	for range 2 {
		if err := f.restartAsDamaged(ctx, damaged); err != nil {
			return err
		}
		wasDamaged := damaged.saysDamaged(ctx) // or else a snapshot was quicker
		step := Step{Kinds: []string{possible[f.chance.IntN(len(possible))]}, Seed: f.chance.Uint64(), Hold: f.hold}
		inner := f.Inject(ctx, time.Now(), step)
		if inner.Err != nil {
			return fmt.Errorf("%s beside the damaged %s: %w", step, damaged.Name(), inner.Err)
		}
		if wasDamaged && inner.Evidence != "" {
			f.addEvidence("%s beside the damaged %s (%s)", step, damaged.Name(), inner.Evidence)
		}
	}
	counts = len(f.evidence) > 0
	return f.leaveDamagedWithNewNode(ctx, damaged)
}

// leaveDamagedWithNewNode is step 2 of damagedVoter.
func (f *injection) leaveDamagedWithNewNode(ctx context.Context, damaged *Node) error {
	ctx, cancel := context.WithTimeout(ctx, 2*healWithin)
	defer cancel()
	if err := f.restartAsDamaged(ctx, damaged); err != nil {
		return err
	}
	var leader *Node
	err := await(ctx, "an intact leader", func() bool { // a damaged node may lead until it has handed over
		leader = f.Leadership(ctx).Leader
		return leader != nil && leader != damaged
	})
	if err != nil {
		return err
	}
	fresh := f.others(leader, damaged)[0]
	f.affects(fresh, leader)
	if err := f.replace(ctx, fresh); err != nil {
		return err
	}
	if err := f.awaitReady(ctx); err != nil {
		return err
	}
	if err := f.kill(ctx, leader); err != nil {
		return err
	}
	path := fmt.Sprintf("/v1/keys/beside-damage-%x/claim", f.chance.Uint64())
	bound, cancel := context.WithTimeout(ctx, readyWithin)
	defer cancel()
	var refusal error
	err = await(bound, "a write", func() bool {
		_, err := fresh.Call(bound, http.MethodPost, path, `{"lease":"1s","ttl":"10s","attempt_id":"a","on_lapse":"retry"}`)
		if bound.Err() == nil {
			refusal = err
		}
		return err == nil
	})
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return fmt.Errorf("%w: %s and the damaged %s took no write in %v: %v", ErrQuorumDown, fresh.Name(), damaged.Name(), readyWithin, refusal)
	}
	f.addEvidence("%s and %s took a write (still damaged: %t)", fresh.Name(), damaged.Name(), damaged.saysDamaged(ctx))
	return nil
}

// restartAsDamaged makes n a node that has found damage, unless it still is one: a snapshot from the
// leader repairs it. A node that reads a corrupt block writes the file DAMAGED, and exits. That happens at
// some later read, so this writes the file itself. bitflipFollower and truncateFollower corrupt real data.
func (f *injection) restartAsDamaged(ctx context.Context, n *Node) error {
	if n.saysDamaged(ctx) {
		return nil
	}
	if err := n.Kill(ctx); err != nil {
		return err
	}
	for _, dir := range stateDirs(n) {
		if err := writeDurably(filepath.Join(n.DataDir, "state", dir, "DAMAGED"), "injected by onced-chaos\n"); err != nil {
			return fmt.Errorf("mark %s as damaged: %w", n.Name(), err)
		}
	}
	return f.Heal(ctx)
}

// saysDamaged reports whether the node is unready because of its store.
func (n *Node) saysDamaged(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := n.Call(ctx, http.MethodGet, "/readyz", "")
	refusal, refused := errors.AsType[*node.Refusal](err)
	return refused && strings.Contains(refusal.Body, "damaged")
}

// writeDurably writes a file that survives a power cut.
func writeDurably(path, content string) error {
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		return err
	}
	for _, name := range []string{path, filepath.Dir(path)} {
		file, err := os.Open(name)
		if err != nil {
			return err
		}
		if err := errors.Join(file.Sync(), file.Close()); err != nil {
			return err
		}
	}
	return nil
}
