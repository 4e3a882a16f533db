// The headline: what needs an operator's action, or else which node is the leader.

// problems returns the node's findings (cluster/status/findings.go), unless the page knows that they are out of date.
function problems() {
  const { nodes = [], node, leader, version, findings } = last?.cluster ?? {};
  const only = (title, ...detail) => [{ colour: "bad", title, detail }];
  if (silent) {
    const others = nodes.filter(n => n.id !== node && reached(n)).sort((a, b) => b.healthy - a.healthy).map(n => pageOf(n, n.id));
    return only((node ?? "This node") + (cause ? " cannot report the cluster's status" : " is not responding"), cause ? "Its response: " + cause + ". " : "",
      last ? "This page was last updated at " + clock(silent) + ". " : "", others.length ? "Other nodes: " : "", ...others);
  }
  if (!findings) return only(node + " reports no findings", "It runs release " + version + ". Reload this page, or run ", code("onced status"), ".");
  if (!leader && !findings.length) return only(node + " has no leader"); // watch learns that before refresh does
  return findings.map(f => ({ colour: f.severity === "notice" ? "wait" : "bad", title: f.title, detail: [f.advice] }));
}

// canLose says how many nodes a healthy cluster can lose.
function canLose() {
  const spare = Math.floor((voters().length - 1) / 2);
  return spare > 0 ? "The cluster tolerates " + plural(spare, "node failure.", "node failures.")
    : "The cluster accepts writes, but loses quorum if " + (last.cluster.nodes.length > 1 ? "another node fails." : "its only node fails.");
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
