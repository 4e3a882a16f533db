package main

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/engine"
)

// warnOfLateUnique warns if there are resources, and a field of --unique has an empty index. It waits for
// the node to be ready only while it sees no resource: the first new create would fill the index.
func warnOfLateUnique(ctx context.Context, node *cluster.Node, unique []string, log *slog.Logger) {
	for node.Meta().GetResources() == 0 && node.Ready() != nil {
		if !engine.Sleep(ctx, 100*time.Millisecond) {
			return
		}
	}
	if node.Meta().GetResources() == 0 {
		return
	}
	if fields, err := unindexed(node, unique); err == nil && len(fields) > 0 { // the node itself reports a store that it cannot read
		log.Warn(`--unique may not cover the existing resources, so their values could be stored again: see "Add a unique field later" in docs/resources.md`, "fields", fields)
	}
}

// unindexed returns the fields that no namespace has in its index. It reads one resource of each namespace.
func unindexed(node *cluster.Node, fields []string) ([]string, error) {
	fields = slices.Clone(fields)
	for after := (fsm.Key{}); len(fields) > 0; {
		first, _, err := node.AllResources(after, 1)
		if err != nil || len(first) == 0 {
			return fields, err
		}
		indexed, err := node.UniqueFields(first[0].Namespace)
		if err != nil {
			return nil, err
		}
		fields = slices.DeleteFunc(fields, func(field string) bool { return slices.Contains(indexed, field) })
		after = fsm.Key{Namespace: first[0].Namespace, Key: "\xff"} // after every id
	}
	return nil, nil
}
