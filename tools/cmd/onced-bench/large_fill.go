package main

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"time"

	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
)

const (
	fillBatch       = 8192 // keys in one log entry
	expiringBatch   = 256  // the same if they expire at once: so few that they hardly ever reach a file
	keysPerCustomer = 4    // each customer has a namespace
)

// fillNode creates dir, the data directory of a node with the keys. It looks as if it was restored from
// a backup. The keys go straight into a state machine, without raft and HTTP.
//
// That state machine's store stays in l.Data, and dir gets hard links to its files. So a later call
// continues from there: at once for the same number of keys, after an interrupt, or to add more keys.
func (l *largeCommand) fillNode(ctx context.Context, dir string, to streams) (err error) {
	workDir := filepath.Join(l.Data, fmt.Sprintf("%s-%d-bytes-%d-expiring", l.Kind, l.ResponseBytes, l.Expiring))
	db, err := store.OpenPebble(workDir, store.PebbleOptions{CacheBytes: 512 << 20})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Sync(), db.Close()) }()
	m, err := fsm.Open(db)
	if err != nil {
		return err
	}
	if has := filled(m); has > l.Expiring+l.Keys {
		return fmt.Errorf("%s has %d keys already: name another directory", workDir, has-l.Expiring)
	}
	if err := errors.Join(l.fill(ctx, m, to), db.Sync()); err != nil {
		return err
	}
	if err := awaitRest(ctx, workDir, l.Duration/2); err != nil {
		return err
	}
	return peer.CreateSeeded(dir, "n1", "state", func(state string) (seed [sha256.Size]byte, err error) {
		// This is what state.Load makes of a backup, without a second copy of the keys. The steps run
		// in this order: Reseat forgets the log and the cluster that fill made up. Checkpoint links
		// the store's files into store-000001. CURRENT names that store as the live one.
		// There is no backup to take a seed from, so the seed is a constant.
		return sha256.Sum256(nil), errors.Join(m.Reseat(), os.Mkdir(state, 0o700), db.Checkpoint(filepath.Join(state, "store-000001")),
			os.WriteFile(filepath.Join(state, "CURRENT"), []byte(`{"store":1,"installed":1}`), 0o600))
	})
}

// awaitRest waits until the size of a store has stayed the same for a while. Then its compactions are
// over, and its index files are written.
func awaitRest(ctx context.Context, dir string, while time.Duration) error {
	limit := time.Now().Add(restTimeout)
	for last, since := int64(-1), time.Now(); time.Since(since) < while; {
		size, err := dirBytes(dir)
		if err = errors.Join(err, sleepUntil(ctx, time.Now().Add(while/10))); err != nil {
			return err
		}
		if size != last {
			last, since = size, time.Now()
		}
		if time.Now().After(limit) {
			return fmt.Errorf("the store in %s still changes after %s", dir, restTimeout)
		}
	}
	return nil
}

var fillGenerator = newGenerator(1, byteRange{minValue, minValue})

// filledKey returns key number n of a filled store. Keys 0 to 3 are of one customer, keys 4 to 7 of the
// next, and so on.
func filledKey(n uint64) fsm.Key {
	customer := n / keysPerCustomer
	return fsm.Key{Namespace: fmt.Sprintf("shop/caller:%016x%016x", mix(customer), mix(^customer)), Key: string(fillGenerator.appendKey(nil, n))}
}

// paymentCommands returns the claim and the completion that a gateway with guideRoute sends for payment
// number n. They add three entries to the index: the record, its subject, and its purchase.
func paymentCommands(n, fence uint64, ttl time.Duration, response []byte) (claim, complete *fsm.Command) {
	k := filledKey(n)
	hashes := sha512.Sum512([]byte(k.Key)) // as random as the hashes of a real request
	id := sha512.Sum512(hashes[:])
	claim = &fsm.Command{
		Kind: fsm.Kind_CLAIM, Namespace: k.Namespace, Key: k.Key, RequestId: id[:16], Surface: fsm.Surface_SURFACE_GATEWAY,
		Level: fsm.SpellingLevel, Fingerprint: hashes[:32], OnLapse: fsm.OnLapse_BLOCK, Lease: 30_000, Ttl: ttl.Milliseconds(),
		AttemptId: rand.Text(), FormerFingerprint: id[32:],
		Origin:  &fsm.Origin{Route: chargePath, Method: "POST", Path: chargePath, Settles: true},
		Same:    &fsm.Same{Purchase: hashes[32:], Within: min(10*time.Minute, ttl).Milliseconds(), Refuse: true},
		Subject: &fsm.Subject{Id: make([]byte, fsm.SubjectSize)}, // that of the service, so the same for all
	}
	complete = &fsm.Command{
		Kind: fsm.Kind_COMPLETE, Namespace: k.Namespace, Key: k.Key, RequestId: id[16:32], Fence: fence,
		Response: fsm.NewResponse(201, []*fsm.Header{{Name: "Content-Type", Value: "application/json"}}, response),
	}
	return claim, complete
}

// filled returns how many keys fill has stored in m.
func filled(m *fsm.Machine) uint64 { return uint64(max(m.Meta().Completed, m.Meta().Resources)) }

// fill stores keys until m has l.Expiring that have expired, and then l.Keys that last.
func (l *largeCommand) fill(ctx context.Context, m *fsm.Machine, to streams) error {
	id := make([]byte, 16)
	if len(m.Meta().ClusterId) == 0 { // the store is new or reseated: make up a cluster of one node
		err := applyAll(m, &fsm.Command{Kind: fsm.Kind_BIND, ClusterId: id, Nodes: []*fsm.Node{{Id: "n1", RaftAddr: "127.0.0.1:1", Incarnation: id}}},
			&fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: fsm.FeatureLevel})
		if err != nil {
			return err
		}
	}
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // nearly all that the fill allocates is garbage at once
	total, batch := l.Expiring+l.Keys, uint64(fillBatch)
	if l.keysExpire() {
		batch = expiringBatch
	}
	for n := filled(m); n < total && ctx.Err() == nil; {
		var commands []*fsm.Command
		// A claim and its COMPLETE share a log entry, so the fence must be predicted: each grant
		// gets the next number.
		for fence, end := m.Meta().Fence+1, min(n+batch, total); n < end; n, fence = n+1, fence+1 {
			ttl := 720 * time.Hour
			if n < l.Expiring || l.keysExpire() {
				ttl = time.Second
			}
			commands = append(commands, l.commands(n, fence, ttl)...)
		}
		if err := applyAll(m, commands...); err != nil {
			return err
		}
		if l.keysExpire() {
			if err := expireAll(m); err != nil {
				return err
			}
		}
		if n%1_000_000 < batch {
			fmt.Fprintf(to.progress, "%s: %s keys\n", time.Now().Format(time.TimeOnly), withCommas(float64(n)))
		}
	}
	return ctx.Err()
}

// applyAll applies commands as one log entry. Each must succeed.
func applyAll(m *fsm.Machine, commands ...*fsm.Command) error {
	return applyAt(m, time.Now().UnixMilli(), commands...)
}

// applyAt is applyAll at the cluster time ms.
func applyAt(m *fsm.Machine, ms int64, commands ...*fsm.Command) (err error) {
	encoded := make([][]byte, len(commands))
	for i, c := range commands {
		if c.Kind == fsm.Kind_CREATE { // no copy of it will come, so the store need not remember it beyond a short TTL
			c.NotAfter = max(ms, m.Meta().Time)
		}
		if encoded[i], err = c.MarshalVT(); err != nil {
			return err
		}
	}
	applied, err := m.Apply([]fsm.LogEntry{{Index: m.Meta().AppliedIndex + 1, Term: 1, Data: fsm.EncodeEntry(ms, encoded)}})
	if err != nil {
		return err
	}
	for i, o := range applied.Outcomes[0] {
		if o.Code != fsm.Code_OK && o.Code != fsm.Code_GRANTED && o.Code != fsm.Code_CREATED {
			return fmt.Errorf("%v got %v %s", commands[i].Kind, o.Code, o.Reason)
		}
	}
	return nil
}
