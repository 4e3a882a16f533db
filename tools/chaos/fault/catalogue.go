//go:build linux

package fault

import (
	"context"
	"maps"
	"slices"
)

// kind is one kind of fault: how to inject it, what it needs, and what may run beside it.
type kind struct {
	run func(context.Context, *injection) error

	hosts  bool // each node needs a network namespace of its own
	disks  bool // each node needs a disk of its own
	names  bool // the nodes must know each other by DNS names
	strace bool // that program must be installed

	// A minority fault and an ambient fault may run at the same time (plan.go).
	minority bool // it breaks less than a majority of the nodes
	ambient  bool // it delays or misleads nodes, but breaks none
}

// catalogue has every fault by its name, which is also its name on the command line.
// Duplicated packets and limited bandwidth are not covered.
//
// Each fault ends by itself. fromStrike adapts a strike: a fault that would stay until it is healed.
var catalogue = map[string]kind{
	"kill-node":       {run: killNode, minority: true},
	"kill-leader":     {run: killLeader, minority: true},
	"kill-all":        {run: killAll},
	"pause-leader":    {run: pauseLeader, minority: true},
	"pause-follower":  {run: pauseFollower, minority: true},
	"rolling-restart": {run: rollingRestart, minority: true},
	"transfer-leader": {run: transferLeader, minority: true},
	"parked-request":  {run: parkedRequest, minority: true},
	"pause-kill":      {run: pauseKill},
	"snapshot-kill":   {run: snapshotKill},

	"partition-node":                 {run: partitionNode, hosts: true, minority: true},
	"partition-leader":               {run: partitionLeader, hosts: true, minority: true},
	"partition-clients-reach-leader": {run: partitionPeers, hosts: true, minority: true},
	"partition-bridge":               {run: partitionBridge, hosts: true, minority: true},
	"partition-one-way-in":           {run: partitionDeaf, hosts: true, minority: true},
	"partition-one-way-out":          {run: partitionMute, hosts: true, minority: true},
	"part-kill":                      {run: partitionKill, hosts: true},
	"remove-cut-off-node":            {run: removeCutOff, hosts: true},
	"loss":                           {run: loss, hosts: true, ambient: true},
	"delay":                          {run: delay, hosts: true, ambient: true},
	"reorder":                        {run: reorder, hosts: true, ambient: true},

	"cut-off-follower":         {run: fromStrike(cutOffFollower), hosts: true, minority: true},
	"leader-hangs-up":          {run: fromStrike(leaderHangsUpUntilReplaced), hosts: true, minority: true},
	"kill-leader-behind-proxy": {run: fromStrike(killBehindProxy), hosts: true, minority: true},
	"kill-leader-no-dns":       {run: fromStrike(killWhileDNSFails(100)), hosts: true, names: true, minority: true},
	"slow-syncs":               {run: fromStrike(anySlowSyncs), disks: true, strace: true},
	"loading-node":             {run: storeAndLoad, hosts: true, strace: true},

	"clock-step":  {run: clockStep, ambient: true},
	"clock-drift": {run: clockDrift, ambient: true},

	"disk-full":         {run: diskFull, disks: true, minority: true},
	"disk-stall":        {run: diskStall, disks: true, minority: true},
	"disk-slow":         {run: diskSlow, disks: true, ambient: true},
	"power-cut-node":    {run: powerCutNode, disks: true, minority: true},
	"power-cut-all":     {run: powerCutAll, disks: true},
	"wipe-follower":     {run: wipeFollower},
	"truncate-follower": {run: truncateFollower},
	"bitflip-follower":  {run: bitflipFollower},
}

// Kinds returns the names of all faults.
func Kinds() []string { return slices.Sorted(maps.Keys(catalogue)) }

// Kinds returns the names of the faults that this cluster supports.
func (c *Cluster) Kinds() []string {
	return slices.DeleteFunc(Kinds(), func(name string) bool { return !c.supports(catalogue[name]) })
}

// supports reports whether the cluster supports k. Its nodes have both hosts and disks of their own,
// or neither.
func (c *Cluster) supports(k kind) bool {
	lacksHosts := (k.hosts || k.disks) && c.net == nil
	lacksNames := k.names && c.names == nil
	return !lacksHosts && !lacksNames
}

// anyNeeds reports whether need is true for one of the named faults or strikes (strike.go). An empty
// list stands for all faults, so it returns true.
func anyNeeds(names []string, need func(kind) bool) bool {
	return len(names) == 0 || slices.ContainsFunc(names, func(name string) bool {
		s, _ := strikeNamed(name)
		return need(catalogue[name]) || need(s.needs)
	})
}

// NeedNames reports whether one of these faults or strikes needs Options.Names. No kinds means all.
func NeedNames(kinds []string) bool { return anyNeeds(kinds, func(k kind) bool { return k.names }) }
