// The headline: what needs an operator's action, or else which node is the leader.

// The limits of the alerts OncedDiskFull, OncedStoreFilling and OncedBackupOld, and status.LargeClockStep.
const limits = { diskFree: 4e9, storeShare: 0.8, backupAge: 3 * 36e5, timeAhead: 10000 };

// isDiskLow is the alert OncedDiskFull, which spares a small volume with room. A store of 20 GB needs 4 GB free, and one of
// 1 GB needs 0.5 GB. The alert also fires at a quarter of the most that was free in 3 days, which no node remembers. So the
// page takes a quarter of the smallest volume that docs/deploy.md allows, 512 MiB.
const isDiskLow = n => n.disk_free_bytes < Math.min(limits.diskFree, Math.max((n.store_bytes ?? 0) / 2, 2 ** 27));

// spare returns how many more voters the cluster can lose. It is negative without a majority.
const spare = () => voters().filter(n => n.healthy).length - Math.floor(voters().length / 2) - 1;

const canLose = () => spare() > 0 ? "The cluster tolerates " + plural(spare(), "node failure.", "node failures.")
  : "The cluster accepts writes, but loses quorum if " + (last.cluster.nodes.length > 1 ? "another node fails." : "its only node fails.");

// makeRoom says what helps a full store. Waiting frees only the space of keys.
function makeRoom() {
  const { resources } = last.cluster.records;
  if (!resources) return "Raise max-store one node at a time, or wait until keys expire.";
  return "The store holds " + plural(resources, "resource", "resources") + " and " + plural(storedKeys(last.cluster.records), "key", "keys") +
    ". Resources never expire: raise max-store one node at a time, or delete resources whose keys have expired.";
}

// problems returns what needs an operator's action, the most urgent first. Each has a colour, a title, and what to do.
// It must cover every failure and warning of `onced status`, which TestThePageShowsWhateverStatusReports checks.
function problems() {
  const all = [], say = (colour, title, ...detail) => all.push({ colour, title, detail });
  const { nodes = [], node, leader, claimed_leader, gateways, unique, ending_tokens, cluster_time_ahead_ms } = last?.cluster ?? {};
  const ids = test => nodes.filter(test).map(n => n.id).join(", ");
  if (silent) {
    const others = nodes.filter(n => n.id !== node && reached(n)).sort((a, b) => b.healthy - a.healthy).map(n => pageOf(n, n.id));
    say("bad", (node ?? "This node") + (cause ? " cannot report the cluster's status" : " is not responding"), cause ? "Its response: " + cause + ". " : "",
      last ? "This page was last updated at " + clock(silent) + ". " : "", others.length ? "Other nodes: " : "", ...others);
    return all;
  }

  if (!nodes?.length) {
    say("bad", "The cluster has not formed", "If this node is to join a running cluster, as a replacement does, run ", code("onced node add"),
      " at another node. Otherwise all nodes must be running for the first start. With await-bootstrap, also run ", code("onced node bootstrap"),
      ". To replace a lost cluster, restore its backup instead. Nodes that were added later may still have its data: see \"A majority of the disks is lost\" in docs/runbook.md.");
    return all;
  }
  const meanwhile = node + " still replays completed requests. New requests at " + node + " wait for a leader, and get 503 when they time out.";
  if (!leader && claimed_leader) say("bad", node + " has no leader, but " + claimed_leader + " claims to lead",
    "If this lasts, check that the other nodes can connect to the Raft port of " + node + ", ", code(nodes.find(n => n.id === node)?.raft_addr ?? "raft-addr"), ". " + meanwhile);
  else if (!leader) say("bad", node + (changes()[0]?.lost ? " has had no leader since " + clock(changes()[0].lost) : " has no leader"), meanwhile);
  const unreached = speaksForCluster() ? [] : nodes.filter(isDown);
  if (unreached.length) say("bad", node + " cannot reach " + ids(isDown),
    "Start any node that is down. If all are running, the others may be serving without " + node + ": check that it can connect to their Raft ports.");
  const old = ids(n => /^0\.(\d|1[0-7])\./.test(n.version)); // status.TooOld
  if (old) say("bad", "The release of " + old + " is too old",
    "A rolling upgrade starts at 0.18.0. Stop all nodes and start them all with the new release, or first upgrade each node to 0.18.0.");
  const damaged = ids(n => n.store_damaged);
  if (damaged) say("bad", "The store of " + damaged + " is damaged", "Replace a damaged node soon, even if it still serves. Before you stop it, run ", code("onced status"),
    ", which names the next step: the quorum may need the node's vote, or the node may have the only copy of some keys. See \"A store is damaged\" in docs/runbook.md.");
  const full = ids(n => n.store_bytes >= n.store_limit_bytes);
  if (full) say("bad", "The store is full", "New keys get 507 at " + full + ". " + makeRoom());
  const overloaded = ids(n => n.overloaded);
  if (overloaded) say("bad", "The cluster is overloaded", "Some new keys get 503 at " + overloaded +
    ". Do not restart or add nodes. If the overload lasts, pause imports and batch jobs, and see \"Overload\" in docs/runbook.md.");
  const differing = (gateways ?? []).filter(g => g.differs);
  if (differing.length) say("bad", "Gateway configurations differ", "A retry may be charged twice if it reaches another gateway of " + [...new Set(differing.map(serviceOf))].join(" and ") +
    ". Unless a rollout is in progress, compare the configurations with ", code("onced config gateway"), ".");
  const reported = (gateways ?? []).flatMap(g => (g.problems ?? []).map(p => ({ ...p, g })));
  for (const same of groups(reported, p => [p.g.service, p.route, p.kind].join("\n"))) {
    const [{ g, route, text }] = same;
    say("bad", "Route " + route + (g.service ? " of " + g.service : "") + " has a problem", "Reported by " + [...new Set(same.map(p => p.g.name))].join(", ") + ": " + text + ".");
  }
  const low = ids(isDiskLow);
  if (low) say("bad", "A disk is almost full", "A node exits when its disk is full. Add disk space to " + low + ".");
  const keys = blockedCount();
  if (keys) say("bad", plural(keys, "key is", "keys are") + " blocked", "The outcome of " + (keys === 1 ? "its request" : "their requests") +
    " is unknown, so retries are refused. Check in your service or at the payment provider whether " + (keys === 1 ? "the" : "each") + " request was processed, and resolve its key.");
  const failing = nodes.filter(n => !n.healthy && !unreached.includes(n));
  if (failing.length) say("bad", ids(n => failing.includes(n)) + (failing.length > 1 ? " are " : " is ") + (failing.every(isDown) ? "down" : "not ready"),
    speaksForCluster() ? canLose() : "The last lines of each node's log give the cause.");

  const filling = ids(n => n.store_bytes >= limits.storeShare * n.store_limit_bytes);
  if (filling && !full) say("wait", "The store is almost full", "New keys get 507 once the store reaches max-store. Raise max-store on " + filling +
    (last.cluster.records.resources ? ", or delete resources, which never expire." : "."));
  for (const f of unique) {
    if (f.stuck_at) say("wait", "The build of the unique field " + f.field + " is stuck", "The resource ", code(f.stuck_at.id), " in the namespace ", code(f.stuck_at.namespace),
      " has more than 10,000 values. Delete that resource, or remove the field.");
    if (f.duplicates) say("wait", "The unique field " + f.field + " has " + plural(f.duplicates, "duplicate", "duplicates"),
      "Resources from before the field was enforced share a value. List them with ", code("onced unique duplicates"), ", and delete those that you do not need.");
  }
  const distrusting = (gateways ?? []).filter(g => g.missing_authority);
  if (distrusting.length) say("wait", plural(distrusting.length, "gateway", "gateways") + " will be unable to connect", "The cluster has a new CA. Replace each gateway's CA file with the current output of ", code("onced cert ca"), ".");
  const unnamed = (gateways ?? []).filter(g => !g.service && !g.differs);
  if (unnamed.length && gateways.some(g => g.service)) say("wait", plural(unnamed.length, "gateway has", "gateways have") + " no service name",
    "Other gateways have a name. If they all proxy the same service, they do not share keys, and a retry may be charged twice.");
  for (const t of ending_tokens ?? []) {
    const left = Date.parse(t.ends_at) - now(), old = t.secret === "old";
    say(left > 0 ? "wait" : "bad", (old ? "The old secret of " : "The token ") + t.name + (left > 0 ? " expires in " + duration(left) : " has expired"),
      "It was last used " + duration(now() - Date.parse(t.used_at)) + " ago. Give every client that uses it " +
      (old ? "the new secret. An onced library keeps the old secret until a node rejects it, or until the application restarts." : "a new token with the same namespace."));
  }
  if (cluster_time_ahead_ms > limits.timeAhead) say("wait", "The nodes' clocks were set back", "Cluster time is ahead of them by " + duration(cluster_time_ahead_ms) +
    ". Keys expire at their usual rate, but some may have expired early: see \"Clocks\" in docs/deploy.md.");
  if (lastBackup() && now() - lastBackup() > limits.backupAge) say("wait", "No backup for " + duration(now() - lastBackup()), "Run ", code("onced backup"), " manually to see whether it fails.");
  if (nodesDiffer()) say("wait", "Node configurations differ", "Compare them with ", code("onced config print"), ".");
  const open = ids(n => n.tls === "migration");
  if (open) say("wait", "Unauthenticated access is allowed", "Remove tls-migration from " + open + " once all clients use TLS.");
  return all;
}

function showHeadline() {
  const [first, ...others] = problems();
  const { colour, title, detail } = first ?? { colour: "", title: last.cluster.leader + " is the leader", detail: ["No action is needed. " + canLose()] };
  put(at("now"), [span(colour, title)]);
  put(at("detail"), [make("p", {}, ...detail)]);
  at("failover").hidden = Boolean(silent) || !lastFailover(); // a silent node's last word may be outdated
  put(at("failover"), lastFailover() ? [span("", describeChange(lastFailover()))] : []);
  put(at("also"), others.map(p => make("li", { className: p.colour }, make("b", {}, p.title), make("p", {}, ...p.detail))));
  document.title = visible(title) + " · onced";
}
