package main

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/fsm"
)

const (
	fillBatch    = 8192 // keys in one log entry
	keysPerToken = 4    // each token has a namespace of its own
)

// fillNode creates dir, the data directory of a node with that many keys. It looks as if it was
// restored from a backup of release 0.3.0. The keys go straight into a state machine, without raft
// and HTTP.
//
// That state machine's store stays in workDir, and dir gets hard links to its files. So a later
// call continues from there, after an interrupt or to add more keys.
func fillNode(ctx context.Context, workDir, dir string, keys uint64, to streams) (err error) {
	store, err := fsm.OpenPebble(workDir, fsm.PebbleOptions{CacheBytes: 512 << 20})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Sync(), store.Close()) }()
	m, err := fsm.Open(store)
	if err != nil {
		return err
	}
	if has := uint64(m.Meta().Completed); has > keys {
		return fmt.Errorf("%s has %d keys already: name another directory", workDir, has)
	}
	if err := fillTo(ctx, m, keys, to); err != nil {
		return err
	}
	return peer.CreateSeeded(dir, "n1", "state", func(state string) (seed [sha256.Size]byte, err error) {
		// This is what state.Load makes of a backup, without a second copy of the keys. The steps run
		// in this order: Reseat forgets the log and the cluster that fillTo made up. Checkpoint links
		// the store's files into store-000001. CURRENT names that store as the live one.
		// There is no backup to take a seed from, so the seed is a constant.
		return sha256.Sum256(nil), errors.Join(m.Reseat(), os.Mkdir(state, 0o700), store.Checkpoint(filepath.Join(state, "store-000001")),
			os.WriteFile(filepath.Join(state, "CURRENT"), []byte(`{"store":1,"installed":1}`), 0o600))
	})
}

var fillGenerator = newGenerator(1, byteRange{minValue, minValue})

// filledKey returns key number n of a filled store. Its namespace looks like one that a gateway makes
// of an access token. Keys 0 to 3 share one, keys 4 to 7 the next, and so on.
func filledKey(n uint64) fsm.Key {
	token := n / keysPerToken
	return fsm.Key{Namespace: fmt.Sprintf("authorization:%016x%016x", mix(token), mix(^token)), Key: string(fillGenerator.appendKey(nil, n))}
}

// fillTo claims and completes keys until m has that many.
func fillTo(ctx context.Context, m *fsm.Machine, keys uint64, to streams) error {
	id := make([]byte, 16)
	if len(m.Meta().ClusterId) == 0 { // the store is new or reseated: make up a cluster of one node
		err := applyAll(m, &fsm.Command{Kind: fsm.Kind_BIND, ClusterId: id, Nodes: []*fsm.Node{{Id: "n1", RaftAddr: "127.0.0.1:1", Incarnation: id}}},
			&fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: fsm.PurchaseLevel})
		if err != nil {
			return err
		}
	}
	response := fsm.NewResponse(201, nil, []byte(`{"status":"paid"}`))
	for n := uint64(m.Meta().Completed); n < keys && ctx.Err() == nil; {
		var commands []*fsm.Command
		// A claim and its COMPLETE share a log entry, so the fence must be predicted: each grant
		// gets the next number.
		for fence, end := m.Meta().Fence+1, min(n+fillBatch, keys); n < end; n, fence = n+1, fence+1 {
			k, id := filledKey(n), binary.BigEndian.AppendUint64(make([]byte, 8, 16), n)
			commands = append(commands,
				&fsm.Command{Kind: fsm.Kind_CLAIM, Namespace: k.Namespace, Key: k.Key, RequestId: id, Surface: fsm.Surface_SURFACE_KEYS, Lease: 30_000, Ttl: (720 * time.Hour).Milliseconds()},
				&fsm.Command{Kind: fsm.Kind_COMPLETE, Namespace: k.Namespace, Key: k.Key, RequestId: id, Fence: fence, Response: response})
		}
		if err := applyAll(m, commands...); err != nil {
			return err
		}
		if n%1_000_000 < fillBatch {
			fmt.Fprintf(to.progress, "%s: %s keys\n", time.Now().Format(time.TimeOnly), withCommas(float64(n)))
		}
	}
	return ctx.Err()
}

// applyAll applies commands as one log entry. Each must succeed.
func applyAll(m *fsm.Machine, commands ...*fsm.Command) (err error) {
	encoded := make([][]byte, len(commands))
	for i, c := range commands {
		if encoded[i], err = c.MarshalVT(); err != nil {
			return err
		}
	}
	applied, err := m.Apply([]fsm.LogEntry{{Index: m.Meta().AppliedIndex + 1, Term: 1, Data: fsm.EncodeEntry(time.Now().UnixMilli(), encoded)}})
	if err != nil {
		return err
	}
	for i, o := range applied.Outcomes[0] {
		if o.Code != fsm.Code_OK && o.Code != fsm.Code_GRANTED {
			return fmt.Errorf("%v was answered %v %s", commands[i].Kind, o.Code, o.Reason)
		}
	}
	return nil
}
