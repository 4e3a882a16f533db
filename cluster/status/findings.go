package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/shell"
)

// Finding is something that needs an operator's action. Title and Advice are plain text, and may quote names that users chose.
type Finding struct {
	Severity Severity `json:"severity"`
	Title    string   `json:"title"`
	Advice   string   `json:"advice"`
}

func (f Finding) String() string { return f.Title + ". " + f.Advice }

type Severity string

const (
	Unavailable Severity = "unavailable" // a node does not serve: `onced status` fails
	Error       Severity = "error"       // it fails too, except with --wait, as a rolling restart may be the remedy
	Warning     Severity = "warning"     // needs action now
	Notice      Severity = "notice"      // needs action soon
)

// The limits of the alerts OncedStoreFilling, OncedDiskFull and OncedBackupOld.
const (
	storeFilling = 0.8
	lowDisk      = 4e9
	oldBackup    = 3 * time.Hour
)

// Findings returns what needs an operator's action, the most urgent first. `onced status` and the status page both show this list.
func Findings(s Cluster) []Finding {
	return slices.Concat(
		QuorumFindings(s), releaseFindings(s), damageFindings(s), fullStoreFindings(s), overloadFindings(s), gatewayFindings(s.Gateways),
		routeFindings(s.Gateways), diskFindings(s), blockedFindings(s), missingFindings(s),
		fillingStoreFindings(s), uniqueFindings(s), tokenFindings(s), upkeepFindings(s),
	)
}

// finding returns a list with one finding.
func finding(severity Severity, title, advice string, adviceArgs ...any) []Finding {
	return []Finding{{severity, title, fmt.Sprintf(advice, adviceArgs...)}}
}

// QuorumFindings says what to check if the responding node has no leader or no quorum. Such a node speaks only of
// itself, because the others may be serving without it.
func QuorumFindings(s Cluster) []Finding {
	self := slices.IndexFunc(s.Nodes, func(n Node) bool { return n.ID == s.Node })
	silent := s.nodesThat(Node.Unreachable)
	const connect = "Check that a quorum of nodes is running, and that %s can connect to the Raft port of %s."
	const meanwhile = " This node still replays completed requests. Its new requests wait for a leader, and get 503 when they time out."
	switch {
	case len(s.Nodes) == 0:
		return finding(Unavailable, "The cluster has not formed yet", "If this node is to join a running cluster, as a replacement does, run `onced node add` at another node. "+
			"For a new cluster, start all nodes, and run `onced node bootstrap`. To replace a lost cluster, restore its backup instead. "+
			`Nodes that were added later may still have its data: see "A majority of the disks is lost" in docs/runbook.md.`)
	case s.Leader != "" && s.reachesQuorum():
		return nil
	case s.Leader != "":
		return finding(Unavailable, s.Node+" reaches no quorum", connect, s.Node, silent)
	case self < 0:
		return finding(Unavailable, s.Node+" has no leader", "Check that a quorum of nodes is running.")
	case s.ClaimedLeader != "":
		return finding(Unavailable, s.Node+" has no leader, but "+s.ClaimedLeader+" claims to lead",
			"If this lasts, check that the other nodes can connect to the Raft port of %s, %s."+meanwhile, s.Node, s.Nodes[self].RaftAddr)
	case !s.reachesQuorum():
		return finding(Unavailable, s.Node+" has no leader, and reaches no quorum", connect+meanwhile, s.Node, silent)
	}
	// There may be a leader all the same, which this node cannot reach.
	return finding(Unavailable, s.Node+" has no leader, although it reaches a quorum", "If this lasts, run `onced status` against another node, "+
		"and check that no node has a very slow disk or network, and that the nodes can connect to each other's Raft ports."+meanwhile)
}

func missingFindings(s Cluster) []Finding {
	missing := s.nodesThat(Node.missing)
	if missing == "" || QuorumFindings(s) != nil {
		return nil
	}
	verb, state := " is ", "not ready"
	if s.count(Node.missing) > 1 {
		verb = " are "
	}
	if missing == s.nodesThat(Node.Unreachable) {
		state = "down"
	}
	tolerance := "The cluster loses quorum if another node fails."
	if spare := s.count(func(n Node) bool { return n.Voter && n.Healthy }) - s.voters()/2 - 1; spare > 0 {
		tolerance = "The cluster tolerates " + Counted(int64(spare), "more node failure") + "."
	}
	return finding(Unavailable, missing+verb+state, `%s See the last lines of the node's log, and "A node is down" in docs/runbook.md.`, tolerance)
}

func releaseFindings(s Cluster) []Finding {
	if old := s.nodesThat(func(n Node) bool { return TooOld(n.Version) }); old != "" {
		return finding(Error, "The release of "+old+" is too old", "It cannot run beside this release, as %s.", UpgradeStep)
	}
	return nil
}

// damageFindings names the next step for the damaged stores. A damaged node still votes, and may have the only
// copy of some keys. So it may be stopped only if the others can do without it.
func damageFindings(s Cluster) []Finding {
	isDamaged := func(n Node) bool { return n.StoreDamaged }
	severity, step := Error, "Replace the node"
	switch damaged, missing := s.count(isDamaged), s.nodesThat(Node.missing); {
	case damaged == 0:
		return nil
	case missing != "":
		step = "Keep it running for its vote, and first bring back " + missing
	case damaged == len(s.Nodes):
		step = "No node has an intact copy, so keep its data directory, and save the readable keys"
	case s.Leader == "":
		step = "Keep it running for its vote, and first find out why " + s.Node + " has no leader"
	case s.voters() == 2:
		step = "The quorum needs both nodes, so run `onced node remove` before you stop it, and then replace the node"
	case damaged > 1:
		step = "Replace one node at a time, and let it become a voter before you stop the next"
	}
	if s.count(func(n Node) bool { return n.StoreDamaged && !n.Healthy }) > 0 {
		severity = Unavailable
	}
	return finding(severity, "The store of "+s.nodesThat(isDamaged)+" is damaged", `%s, as "A store is damaged" in docs/runbook.md describes.`, step)
}

func fullStoreFindings(s Cluster) []Finding {
	if full := s.nodesThat(Node.full); full != "" {
		return finding(Error, "The store of "+full+" has reached --max-store", "New keys get 507. %s", spaceAdvice(s))
	}
	return nil
}

func fillingStoreFindings(s Cluster) []Finding {
	var fullest float64
	filling := s.nodesThat(func(n Node) bool {
		if n.StoreLimit == 0 || n.full() {
			return false
		}
		used := float64(n.StoreBytes) / float64(n.StoreLimit)
		fullest = max(fullest, used)
		return used >= storeFilling
	})
	if filling == "" {
		return nil
	}
	return finding(Notice, fmt.Sprintf("The store of %s is at %d%% of --max-store", filling, int(100*fullest)), "New keys get 507 at the limit. %s", spaceAdvice(s))
}

// spaceAdvice says what helps a full store. Waiting frees only the space of keys.
func spaceAdvice(s Cluster) string {
	free := "Wait until keys expire"
	if r := s.Records; r.Resources > 0 {
		free = fmt.Sprintf("It has %d keys, which expire, and %d resources, which do not by default. Delete resources whose keys have expired", r.Keys(), r.Resources)
	}
	return free + ", or raise the limit on " + restartAdvice(s) + "."
}

// restartAdvice says how to change a setting of the nodes without losing the quorum.
func restartAdvice(s Cluster) string {
	if missing := s.nodesThat(Node.missing); missing != "" {
		return "one node at a time, but first bring back " + missing
	}
	return "one node at a time"
}

func overloadFindings(s Cluster) []Finding {
	if overloaded := s.nodesThat(func(n Node) bool { return n.Overloaded }); overloaded != "" {
		return finding(Warning, "The cluster is overloaded",
			`Some new keys get 503 at %s. Do not restart or add nodes. If the overload lasts, pause imports and batch jobs, and see "Overload" in docs/runbook.md.`, overloaded)
	}
	return nil
}

// diskFindings follows the alert OncedDiskFull, which spares a small volume with enough space. A store of 20 GB needs 4 GB
// free, and one of 1 GB needs 0.5 GB. The alert also fires at a quarter of the most that was free in 3 days, which no node
// remembers. So this takes a quarter of the smallest volume that docs/deploy.md allows, 512 MiB.
func diskFindings(s Cluster) []Finding {
	if low := s.nodesThat(func(n Node) bool {
		return n.DiskFree != nil && *n.DiskFree < min(lowDisk, max(n.StoreBytes/2, 128<<20))
	}); low != "" {
		return finding(Warning, "A disk is almost full", "A node exits when its disk is full. Add disk space to %s.", low)
	}
	return nil
}

func blockedFindings(s Cluster) []Finding {
	var newest Node // a node that lags behind may still count keys that were resolved
	for _, n := range s.Nodes {
		if n.Blocked != nil && n.AppliedIndex >= newest.AppliedIndex {
			newest = n
		}
	}
	if newest.Blocked == nil || *newest.Blocked == 0 {
		return nil
	}
	title := fmt.Sprint(*newest.Blocked, " keys are blocked")
	if *newest.Blocked == 1 {
		title = "1 key is blocked"
	}
	return finding(Warning, title, "Retries are refused while a request's outcome is unknown. Check in your service or at the payment provider whether each request was processed, and resolve its key.")
}

func gatewayFindings(gateways []Gateway) (all []Finding) {
	gateways = slices.Clone(gateways)
	MarkDifferences(gateways)
	var bySettings, byService []string
	for _, g := range gateways {
		switch g.Differs {
		case OtherSettings:
			bySettings = append(bySettings, g.Name+" ("+g.Settings+")")
		case OtherService:
			byService = append(byService, g.Name+" ("+cmp.Or(g.Service, "none")+")")
		}
		if g.Missing != "" {
			all = append(all, finding(Error, fmt.Sprintf("The gateway %s does not trust the CA %q", g.Name, g.Missing),
				"It will lose its connection to the cluster: replace its --tls file with the current output of `onced cert ca`.")...)
		}
	}
	const compare = "A retry may run again at another of these: %s. Unless a rollout is in progress, compare them with `onced config gateway`."
	if len(bySettings) > 0 {
		all = append(all, finding(Error, "Gateways of the same service have different configurations", compare, strings.Join(bySettings, ", "))...)
	}
	if len(byService) > 0 {
		all = append(all, finding(Error, "Gateways with the same --upstream differ in --service", compare, strings.Join(byService, ", "))...)
	}
	return all
}

// routeFindings has one finding for each problem of a service's route, however many gateways
// report it. Their texts may differ in details, so it shows that of the first.
func routeFindings(gateways []Gateway) (all []Finding) {
	type id struct{ service, route, kind string }
	var order []id
	texts, names := map[id]string{}, map[id][]string{}
	for _, g := range gateways {
		for _, p := range g.Problems {
			at := id{g.Service, p.Route, p.Kind}
			if names[at] == nil {
				order, texts[at] = append(order, at), p.Text
			}
			names[at] = append(names[at], g.Name)
		}
	}
	for _, at := range order {
		route := at.route
		if at.service != "" {
			route += " of " + at.service
		}
		all = append(all, finding(Warning, "Route "+route+" has a problem", "Reported by %s: %s.", strings.Join(slices.Compact(names[at]), ", "), texts[at])...)
	}
	return all
}

func uniqueFindings(s Cluster) (all []Finding) {
	for _, f := range s.Unique {
		all = slices.Concat(all, BuildFindings(f, s), IndexFindings(f))
	}
	return all
}

// BuildFindings says why the build of a unique field cannot continue.
func BuildFindings(f UniqueField, s Cluster) []Finding {
	build := fmt.Sprintf("The build of the unique field %q", f.Field)
	switch {
	case f.State != UniqueBuilding && f.State != UniqueChecking:
	case f.StuckAt != nil:
		return finding(Notice, build+" is stuck at the resource "+f.StuckAt.ID,
			"That resource, in the namespace %q, has more than %d values in the unique fields, or several in two parts of this one. Delete it, or remove the field.", f.StuckAt.Namespace, fsm.MaxIndexedValues)
	case s.count(func(n Node) bool { return n.ID == s.Leader && n.full() }) > 0:
		return finding(Notice, build+" waits", "The store has reached --max-store. The build continues once there is space.")
	}
	return nil
}

// IndexFindings reports a unique field that matches no resource, and the resources that share a value.
func IndexFindings(f UniqueField) []Finding {
	if f.Unused {
		return finding(Notice, fmt.Sprintf("No stored resource has a value in the unique field %q", f.Field),
			"If its path inside data is wrong, add the right one, drop this one from any --unique, and run `onced unique remove %s`.", shell.Quoted(f.Field))
	}
	if f.Duplicates == 0 {
		return nil
	}
	return finding(Notice, fmt.Sprintf("The unique field %q has %s from before it was enforced", f.Field, Counted(f.Duplicates, "duplicate")),
		"List them with `onced unique duplicates %s`, and delete those that you do not need.", shell.Quoted(f.Field))
}

func tokenFindings(s Cluster) (all []Finding) {
	for _, t := range s.EndingTokens {
		severity, ends := Notice, " expires in "+Age(t.EndsAt.Time().Sub(s.ClusterTime.Time()))
		if t.EndsAt <= s.ClusterTime {
			severity, ends = Warning, " has expired"
		}
		secret, remedy := "The token ", "Give its clients a new token with the same namespace."
		if t.Secret == OldSecret {
			secret, remedy = "The old secret of the token ", "Switch all its clients to the new secret. An onced library keeps the old secret until a node rejects it, or until the application restarts."
		}
		all = append(all, finding(severity, secret+t.Name+ends, "It was used %s ago. %s", Age(s.ClusterTime.Time().Sub(t.UsedAt.Time())), remedy)...)
	}
	return all
}

// upkeepFindings has the notices about the configuration, the clocks and the backups.
func upkeepFindings(s Cluster) (all []Finding) {
	notice := func(title, advice string, args ...any) { all = append(all, finding(Notice, title, advice, args...)...) }
	// Sidecars each have their own upstream, so nothing proves that one without a name serves the same service as another.
	var unnamed []string
	for _, g := range s.Gateways {
		if g.Service == "" {
			unnamed = append(unnamed, g.Name)
		}
	}
	if len(unnamed) > 0 && len(unnamed) < len(s.Gateways) {
		notice("Some gateways have no service name", "Other gateways have a --service, and these have none: %s. If they serve the same service, a retry may run again.", strings.Join(unnamed, ", "))
	}
	if ahead := time.Duration(s.TimeAhead) * time.Millisecond; ahead > LargeClockStep {
		notice("The nodes' clocks were set back", `Cluster time is %s ahead of them. Keys expire at their usual rate, but some may have expired early: see "Clocks" in docs/deploy.md.`, Age(ahead))
	}
	if since := s.ClusterTime.Time().Sub(s.LastBackup().Time()); s.LastBackup() != 0 && since > oldBackup {
		notice("No backup for "+Age(since), "Run `onced backup` manually to see whether it fails.")
	}
	if groups := s.NodesBySettings(); len(groups) > 1 { // also during a change, and if only some nodes run a gateway
		notice("The nodes have different settings for keys ("+strings.Join(groups, " against ")+")",
			"A request's result depends on its node. Compare --ttl, --lease and the gateway's settings with `onced config print`, and restart %s.", restartAdvice(s))
	}
	if open := s.nodesThat(func(n Node) bool { return n.TLS == "migration" }); open != "" {
		notice("Unauthenticated access is allowed", "Remove --tls-migration from %s once all clients use TLS.", open)
	}
	return all
}

// Unreachable reports whether n gave no response. A node that responds and is not ready gives a reason.
func (n Node) Unreachable() bool { return !n.Healthy && n.Reason == "" && n.AppliedIndex == 0 }

// missing reports whether n is down or not ready, for another reason than damage.
func (n Node) missing() bool { return !n.Healthy && !n.StoreDamaged }

func (n Node) full() bool { return n.StoreLimit > 0 && n.StoreBytes >= n.StoreLimit }

func (s Cluster) ids(match func(Node) bool) (ids []string) {
	for _, n := range s.Nodes {
		if match(n) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

func (s Cluster) count(match func(Node) bool) int { return len(s.ids(match)) }

// nodesThat lists the nodes that match, as in "n1, n3".
func (s Cluster) nodesThat(match func(Node) bool) string { return strings.Join(s.ids(match), ", ") }

func (s Cluster) voters() int { return s.count(func(n Node) bool { return n.Voter }) }

// reachesQuorum reports whether more than half of the voters responded.
func (s Cluster) reachesQuorum() bool {
	silent := s.count(func(n Node) bool { return n.Voter && n.Unreachable() })
	return silent == 0 || 2*silent < s.voters()
}

// LastBackup returns when any node last heard of a stored backup, or 0.
func (s Cluster) LastBackup() (last Stamp) {
	for _, n := range s.Nodes {
		last = max(last, n.LastBackup)
	}
	return last
}

// NodesBySettings groups the nodes by their settings for keys, as in ["n1, n2", "n3"].
func (s Cluster) NodesBySettings() (groups []string) {
	for _, n := range s.Nodes {
		alike := s.nodesThat(func(other Node) bool { return other.SettingsDigest == n.SettingsDigest })
		if n.SettingsDigest != "" && !slices.Contains(groups, alike) { // an unreachable node has no digest
			groups = append(groups, alike)
		}
	}
	return groups
}

// A rolling upgrade starts at release 0.18.0. The releases from 0.6.0 on have the same feature level and
// the same preface, so only the version in a pong tells them apart. Earlier ones also have a lower level (cluster.ErrOldRelease).

// UpgradeStep says how to upgrade a cluster that has a node which is TooOld.
const UpgradeStep = "a rolling upgrade starts at 0.18.0: stop all nodes and start them all with the new release, or first upgrade each node to 0.18.0"

// TooOld reports whether version is that of a release before 0.18.0.
func TooOld(version string) bool {
	var minor int
	_, err := fmt.Sscanf(version, "0.%d.", &minor)
	return err == nil && minor < 18
}

// Age returns a duration in the largest unit of which it has at least two: 90m, or 3h.
func Age(d time.Duration) string {
	switch {
	case d >= 48*time.Hour:
		return fmt.Sprintf("%dd", d/(24*time.Hour))
	case d >= 2*time.Hour:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%dm", d/time.Minute)
	}
	return fmt.Sprintf("%ds", max(0, d/time.Second))
}

// Counted returns "1 key" or "2 keys".
func Counted(n int64, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
