package cluster

import (
	"math"
	"sync/atomic"
	"time"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// metrics are the Prometheus metrics that a node's code updates. registerGauges adds those that are
// read from the node's state at each scrape. Dashboards depend on the names.
type metrics struct {
	registry *prometheus.Registry // all of them, so that Close can unregister them in one call

	batchSize        prometheus.Histogram
	queueSeconds     prometheus.Histogram
	commitSeconds    prometheus.Histogram
	forwardSeconds   prometheus.Histogram
	logWriteSeconds  prometheus.Histogram
	replicateSeconds prometheus.Histogram
	applySeconds     prometheus.Histogram
	localReplays     prometheus.Counter
	leaderChanges    prometheus.Counter
	expired          prometheus.Counter
	expiredResources prometheus.Counter
	samePurchases    *prometheus.CounterVec // purchases sent again under another key (begin.go)

	snapshotSeconds prometheus.Histogram
	snapshotBytes   prometheus.Counter

	newKeys atomic.Int64 // granted claims, and creates
	replays atomic.Int64 // responses that had been recorded before
}

// durationBuckets are in seconds.
var durationBuckets = []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10}

func newMetrics() *metrics {
	m := &metrics{registry: prometheus.NewRegistry()}
	register := promauto.With(m.registry)
	histogram := func(name, help string, buckets []float64) prometheus.Histogram {
		return register.NewHistogram(prometheus.HistogramOpts{Namespace: "onced", Name: name, Help: help, Buckets: buckets})
	}
	counter := func(name, help string) prometheus.Counter {
		return register.NewCounter(prometheus.CounterOpts{Namespace: "onced", Name: name, Help: help})
	}
	m.batchSize = histogram("batch_commands", "Commands in a log entry that this node proposed. Each create of a batch counts as one.", prometheus.ExponentialBuckets(1, 2, 11))
	m.queueSeconds = histogram("queue_seconds", "Time that a command waits for its log entry, on the leader.", durationBuckets)
	m.commitSeconds = histogram("commit_seconds", "Time from proposing a Raft log entry to applying it, on the leader.", durationBuckets)
	m.forwardSeconds = histogram("forward_seconds", "Round-trip time of a command forwarded to the leader.", durationBuckets)
	m.logWriteSeconds = histogram("log_write_seconds", "Time to write and fsync Raft log entries on this node.", durationBuckets)
	m.replicateSeconds = histogram("replicate_seconds", "Round-trip time of replicating log entries to a follower, including its disk write.", durationBuckets)
	m.applySeconds = histogram("apply_seconds", "Time to apply one batch of log entries.", durationBuckets)
	m.localReplays = counter("local_replays_total", "Requests served from this node's applied state, without a commit.")
	m.leaderChanges = counter("leader_changes_total", "Leader changes seen by this node. Losing the leader counts as one.")
	m.expired = counter("expired_total", "Records, leases and rows of resources swept by log entries that this node proposed.")
	m.expiredResources = counter("resources_expired_total", "Resources whose expiry was swept by log entries that this node proposed.")
	m.samePurchases = register.NewCounterVec(prometheus.CounterOpts{
		Namespace: "onced", Name: "same_requests_total", Help: "Duplicate purchases under another key (refused, warned or allowed), and requests that could not be checked (not-compared).",
	}, []string{"route", "result"})
	for _, result := range []string{"refused", "warned", "allowed", "not-compared"} {
		m.samePurchases.WithLabelValues("", result) // from 0, so that Prometheus sees the first one as an increase
	}
	m.snapshotSeconds = histogram("snapshot_seconds", "Time to make one snapshot: it writes to disk what was only in memory.", durationBuckets)
	m.snapshotBytes = counter("snapshot_bytes_total", "Bytes that the store wrote to disk while snapshots were made.")
	return m
}

// count returns o, and counts it for NodeStatus.
func (m *metrics) count(o *fsm.Outcome) *fsm.Outcome {
	switch o.GetCode() {
	case fsm.Code_GRANTED, fsm.Code_CREATED:
		m.newKeys.Add(1)
	case fsm.Code_REPLAY:
		m.replays.Add(1)
	}
	for _, each := range o.GetOutcomes() {
		if each.Record.GetResponse() != nil { // otherwise it begins again, alone
			m.count(each)
		}
	}
	return o
}

// registerGauges registers the metrics whose values are read at each scrape.
func (n *Node) registerGauges() {
	n.met.registry.MustRegister(listMetrics{n})
	register := promauto.With(n.met.registry)
	gauge := func(name, help string, labels prometheus.Labels, read func() float64) {
		register.NewGaugeFunc(prometheus.GaugeOpts{Namespace: "onced", Name: name, Help: help, ConstLabels: labels}, read)
	}
	gauge("applied_index", "Index of the last log entry applied here.", nil, func() float64 { return float64(n.state.Applied()) })
	gauge("applied_lag", "Log entries that the leader has applied and this node has not. It does not rise without contact with a leader.", nil, func() float64 { return float64(n.ready.lag()) })
	gauge("is_leader", "1 on the leader.", nil, func() float64 { return bit(n.Leadership().Leader == n.cfg.NodeID) })
	gauge("raft_term", "Current Raft term.", nil, func() float64 { return float64(n.Leadership().Term) })
	gauge("ready", "1 while the node is ready.", nil, func() float64 { return bit(n.Ready() == nil) })
	gauge("overloaded", "1 while this node is overloaded, and refuses the new keys that it cannot store soon.", nil, func() float64 { return bit(n.newKeys.Overloaded()) })
	register.NewCounterFunc(prometheus.CounterOpts{
		Namespace: "onced", Name: "overload_refusals_total", Help: "Creates and claims of new keys that this node refused because it was overloaded.",
	}, func() float64 { return float64(n.newKeys.Refusals()) })
	gauge("members", "Nodes that belong to this node's cluster, itself included; 0 if it belongs to none.", nil, func() float64 {
		if n.ready.checkRemoved() != nil {
			return 0
		}
		return float64(len(n.state.Meta().Nodes))
	})
	gauge("cluster_time_ahead_seconds", "How far cluster time is ahead of the nodes' clocks, because those were set back.", nil, func() float64 {
		return n.clock.AheadOfClocks().Seconds()
	})
	gauge("clock_skew_seconds", "How far this node's clock is ahead of the majority of the nodes' clocks.", nil, func() float64 {
		skew, _ := n.clock.skew()
		return skew.Seconds()
	})
	gauge("disk_free_bytes", "Free bytes on the disk of the data directory.", nil, func() float64 {
		if free := n.quota.diskFree.Load(); free != nil {
			return float64(*free)
		}
		return math.NaN()
	})
	gauge("store_bytes", "Size of the store on disk.", nil, func() float64 { return float64(n.state.Size()) })
	gauge("store_limit_bytes", "Size of the store at which this node refuses new keys (--max-store); 0 for no limit.", nil, func() float64 { return float64(n.cfg.MaxStore) })
	gauge("store_damaged", "1 if this node has found damage in its store.", nil, func() float64 { return bit(n.state.FoundDamage()) })
	gauge("last_backup_timestamp_seconds", "When a backup was last reported to this node as stored; 0 if none was since it started.", nil, func() float64 {
		if at := n.lastBackup.Load(); at != 0 {
			return float64(at)/1000 - n.clock.AheadOfClocks().Seconds() // alerts compare it with their own clock
		}
		return 0
	})
	gauge("store_compactions", "Compactions of the store that have ended since it was opened.", nil, func() float64 { return float64(n.state.Compactions()) })
	gauge("snapshot_installs", "Snapshots installed from the leader since the start. If it keeps rising, the node fails to catch up.", nil, func() float64 { return float64(n.state.Installs()) })
	gauge("log_first_index", "First log entry that is kept: a node that lags by more is sent a snapshot.", nil, func() float64 {
		first, _ := n.storage.logs.FirstIndex() // the log store reports an error where it reads entries
		return float64(first)
	})
	gauge("log_write_stalled_seconds", "How long the current Raft log write has been stalled. At 10 s, the node exits.", nil, func() float64 { return n.storage.logs.Stalled().Seconds() })
	gauge("records", "Stored keys: claimed, completed or unknown.", prometheus.Labels{"state": "claimed"}, func() float64 { return float64(n.state.Meta().Claimed) })
	gauge("records", "Stored keys: claimed, completed or unknown.", prometheus.Labels{"state": "completed"}, func() float64 { return float64(n.state.Meta().Completed) })
	gauge("records", "Stored keys: claimed, completed or unknown.", prometheus.Labels{"state": "unknown"}, func() float64 { return float64(n.state.Meta().Unknown) })
	gauge("keys_blocked", "Blocked keys: their outcome is unknown, and retries are refused until they are resolved. NaN during an upgrade from a release that does not list them.", nil, func() float64 {
		if meta := n.state.Meta(); meta.ListsBlocked() {
			return float64(meta.Blocked)
		}
		return math.NaN()
	})
	gauge("resources", "Stored resources.", nil, func() float64 { return float64(n.state.Meta().Resources) })
}

// listMetrics is the prometheus.Collector for gateways, tokens and unique fields, whose series come and go.
type listMetrics struct{ *Node }

var (
	// The label is not called "service", because Prometheus on Kubernetes sets that itself.
	gatewaysDesc = prometheus.NewDesc("onced_gateways", "Gateways that report to this node, by service name and digests of their configuration and upstreams.",
		[]string{"gateway_service", "settings_digest", "upstream_digest"}, nil)
	tokenEndsDesc = prometheus.NewDesc("onced_token_ends_seconds", "Seconds until a token secret that is still in use expires: a rotated (old) secret, or the current secret of an expiring token.",
		[]string{"token", "secret"}, nil)
	uniqueFieldDesc      = prometheus.NewDesc("onced_unique_field", "1 for the state of a unique field: building, checking, complete or removing.", []string{"field", "state"}, nil)
	uniqueIndexedDesc    = prometheus.NewDesc("onced_unique_indexed", "Resources that the index of a unique field covers. While the field is removed: index entries that were passed.", []string{"field"}, nil)
	uniqueDuplicatesDesc = prometheus.NewDesc("onced_unique_duplicates", "Duplicates from before a unique field was enforced.", []string{"field"}, nil)
)

func (listMetrics) Describe(to chan<- *prometheus.Desc) {
	to <- gatewaysDesc
	to <- tokenEndsDesc
	to <- uniqueFieldDesc
	to <- uniqueIndexedDesc
	to <- uniqueDuplicatesDesc
}

func (n listMetrics) Collect(to chan<- prometheus.Metric) {
	alike := map[[3]string]float64{}
	for _, g := range n.gateways.list(time.Now()) {
		alike[[3]string{g.Service, g.Settings, g.Upstream}]++
	}
	for labels, count := range alike {
		to <- prometheus.MustNewConstMetric(gatewaysDesc, prometheus.GaugeValue, count, labels[:]...)
	}
	for _, t := range endingSecrets(n.Tokens(), n.uses.known(), n.Now()) {
		to <- prometheus.MustNewConstMetric(tokenEndsDesc, prometheus.GaugeValue, float64(int64(t.EndsAt)-n.Now())/1000, t.Name, t.Secret)
	}
	for _, f := range status.UniqueFieldsOf(n.state.Meta()) {
		to <- prometheus.MustNewConstMetric(uniqueFieldDesc, prometheus.GaugeValue, 1, f.Field, f.State)
		to <- prometheus.MustNewConstMetric(uniqueIndexedDesc, prometheus.GaugeValue, float64(f.Indexed), f.Field)
		to <- prometheus.MustNewConstMetric(uniqueDuplicatesDesc, prometheus.GaugeValue, float64(f.Duplicates), f.Field)
	}
}

func bit(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
