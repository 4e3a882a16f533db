package fault

import (
	"context"
	"maps"
	"slices"
)

// kind is one kind of fault: how to inject it, what it needs, and what may run beside it.
type kind struct {
	run  func(context.Context, *injection) error
	does string // for --help

	hosts  bool // each node needs a network namespace of its own
	relays bool // Options.Relays can stand in for hosts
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
	"kill-node":       {run: killNode, minority: true, does: "kill -9 a node"},
	"kill-leader":     {run: killLeader, minority: true, does: "kill -9 the leader, three times"},
	"kill-all":        {run: killAll, does: "kill -9 all nodes at once"},
	"pause-leader":    {run: pauseLeader, minority: true, does: "pause the leader until another node leads"},
	"pause-follower":  {run: pauseFollower, minority: true, does: "pause a follower"},
	"rolling-restart": {run: rollingRestart, minority: true, does: "restart each node with SIGTERM"},
	"transfer-leader": {run: transferLeader, minority: true, does: "transfer the leadership"},
	"parked-request":  {run: parkedRequest, minority: true, does: "read from a paused, replaced leader"},
	"pause-kill":      {run: pauseKill, does: "crash the leader while a follower lags"},
	"snapshot-kill":   {run: snapshotKill, does: "kill the leader while it sends a snapshot"},

	"partition-node":                 {run: partitionNode, hosts: true, minority: true, does: "partition a node from peers and clients"},
	"partition-leader":               {run: partitionLeader, hosts: true, minority: true, does: "partition the leader from peers and clients"},
	"partition-clients-reach-leader": {run: partitionPeers, hosts: true, relays: true, minority: true, does: "partition the leader from its peers"},
	"partition-bridge":               {run: partitionBridge, hosts: true, minority: true, does: "leave only one node connected to all"},
	"partition-one-way-in":           {run: partitionDeaf, hosts: true, minority: true, does: "drop the peers' packets to the leader"},
	"partition-one-way-out":          {run: partitionMute, hosts: true, minority: true, does: "drop the leader's packets to its peers"},
	"part-kill":                      {run: partitionKill, hosts: true, does: "partition a follower, crash the leader"},
	"remove-cut-off-node":            {run: removeCutOff, hosts: true, does: "remove a node while it is partitioned"},
	"loss":                           {run: loss, hosts: true, ambient: true, does: "drop 2 to 22% of the packets"},
	"delay":                          {run: delay, hosts: true, ambient: true, does: "delay packets by 5 to 65 ms"},
	"reorder":                        {run: reorder, hosts: true, ambient: true, does: "reorder packets"},

	"cut-off-follower":         {run: fromStrike(cutOffFollower), hosts: true, minority: true, does: "partition a follower from its peers"},
	"leader-hangs-up":          {run: fromStrike(leaderHangsUpUntilReplaced), hosts: true, minority: true, does: "reset connections to the leader"},
	"kill-leader-behind-proxy": {run: fromStrike(killBehindProxy), hosts: true, minority: true, does: "kill the leader behind a TCP proxy"},
	"kill-leader-no-dns":       {run: fromStrike(killWhileDNSFails(100)), hosts: true, names: true, minority: true, does: "kill the leader while DNS is down"},
	"slow-syncs":               {run: fromStrike(anySlowSyncs), disks: true, strace: true, does: "delay each fsync by 350 ms"},
	"loading-node":             {run: storeAndLoad, hosts: true, strace: true, does: "kill the leader while a node starts"},

	"clock-step":  {run: clockStep, ambient: true, does: "shift a clock by up to 25 hours"},
	"clock-drift": {run: clockDrift, ambient: true, does: "make a clock run fast or slow"},

	"disk-full":         {run: diskFull, disks: true, minority: true, does: "fill a disk"},
	"disk-stall":        {run: diskStall, disks: true, minority: true, does: "hang the leader's disk"},
	"disk-slow":         {run: diskSlow, disks: true, ambient: true, does: "hang a disk for 60 of every 80 ms"},
	"power-cut-node":    {run: powerCutNode, disks: true, minority: true, does: "cut the power of a node"},
	"power-cut-all":     {run: powerCutAll, disks: true, does: "cut the power of all nodes"},
	"wipe-follower":     {run: wipeFollower, does: "delete a follower's data"},
	"truncate-follower": {run: truncateFollower, does: "truncate a follower's file"},
	"bitflip-follower":  {run: bitflipFollower, does: "flip a bit in a follower's file"},
}

// Kinds returns the names of all faults.
func Kinds() []string { return slices.Sorted(maps.Keys(catalogue)) }

// Does says in a few words what one of Kinds does.
func Does(name string) string { return catalogue[name].does }

// NeedsRoot reports whether one of Kinds needs nodes with hosts or disks of their own.
func NeedsRoot(name string) bool { return catalogue[name].hosts || catalogue[name].disks }

// Kinds returns the names of the faults that this cluster supports.
func (c *Cluster) Kinds() []string {
	return slices.DeleteFunc(Kinds(), func(name string) bool { return !c.supports(catalogue[name]) })
}

// supports reports whether the cluster supports k. Its nodes have both hosts and disks of their own,
// or neither.
func (c *Cluster) supports(k kind) bool {
	if k.relays && c.relays != nil {
		return true
	}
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
