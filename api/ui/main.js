// Asks the node again and again, and shows what it says.

let last; // what the node sent last, and when
let leaders; // the last response of v1/cluster/leader
let silent; // since when the node has not responded with the status
let cause; // why not, if the node has said so
const now = () => last ? Date.parse(last.cluster.cluster_time) + Date.now() - last.at : Date.now();

function show() {
  at("top").hidden = !last && !silent;
  at("seen").hidden = !last;
  if (last && !silent) {
    at("note").textContent = "reported by " + last.cluster.node;
    showCluster();
    showBlocked();
  }
  if (last || silent) showHeadline();
  for (const e of [at("seen"), at("map")]) e.classList.toggle("stale", Boolean(silent));
  for (const b of at("seen").querySelectorAll("button")) b.disabled = Boolean(silent);
}

// watch asks four times a second who leads, so that a new leader is shown at once. refresh asks only every 2 s.
async function watch() {
  if (last && !silent && !document.hidden) {
    try {
      const response = await ask("v1/cluster/leader", undefined, 2000), c = last?.cluster;
      if (response.ok && c && (response.body.leader !== c.leader || response.body.term !== c.term)) {
        leaders = response.body;
        [c.leader, c.term] = [leaders.leader, leaders.term];
        show();
        refresh();
      }
    } catch {
      await refresh();
    }
  }
  setTimeout(watch, 250);
}

const refusals = {
  401: () => token() ? "the token is unknown, expired or revoked" : "sign in with a token: onced token create NAME --role operator (or monitor, for read-only access)",
  403: () => "this token may not read the cluster's status: use one with the role operator or monitor",
};
let next;

async function refresh() {
  clearTimeout(next);
  let wait = 2000, detail;
  try {
    const response = await ask("v1/cluster", undefined, 5000), askedAt = Date.now();
    const refusal = refusals[response.status];
    if (!response.ok && !refusal) {
      detail = response.body.detail; // a proxy's own error has none
      throw new Error("status " + response.status);
    }
    if (response.ok) {
      leaders = (await ask("v1/cluster/leader", undefined, 5000)).body;
      last = { cluster: { ...response.body, nodes: response.body.nodes ?? [] }, at: askedAt };
      silent = undefined;
      count();
      show(); // the list may take seconds during an election
      if (response.body.leader) blocked = await listBlocked().catch(() => blocked);
      await showChecked();
    } else {
      at("note").textContent = refusal();
      document.title = "onced";
      [last, silent, wait] = [undefined, undefined, 60000];
      forgetKeys();
    }
    at("login").hidden = !refusal && !(blocked.status === 403 && blockedCount());
  } catch {
    cause = detail;
    silent ??= last?.at ?? Date.now();
    at("note").textContent = last ? "last updated " + duration(Date.now() - last.at) + " ago" : "";
  }
  at("forget").hidden = !token();
  clearTimeout(next);
  next = setTimeout(refresh, wait);
  show();
}

at("login").addEventListener("submit", event => {
  event.preventDefault();
  forgetKeys();
  keep(at("token").value.trim());
  at("token").value = "";
  refresh();
});
at("forget").addEventListener("click", () => {
  keep("");
  location.reload();
});
at("cancel").addEventListener("click", () => at("settle").close());
at("show-more").addEventListener("click", () => {
  maxCards += 20;
  show();
  refresh();
});
at("search").addEventListener("submit", event => {
  event.preventDefault();
  search();
});
refresh();
watch();
