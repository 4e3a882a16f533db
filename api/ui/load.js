// The load: the charts, and each node's share. The page samples the nodes' counters itself, so the charts start empty.

const chartSpan = 120000; // in milliseconds
const shareSpan = 5000; // short, so that the share of a killed node is gone after three samples
const nodeColours = 7; // page.css has --node0 to --node6

// A sample says what happened between two readings of the counters. Those are 2 s apart, but up to a minute in a hidden
// tab, so the width of a bar is its time. With 80 new keys and 78 replays at n1, and 950 stored keys at the end:
//
//   { from: 12:00:00, to: 12:00:02, served: Map { "n1" => [80, 78] }, stored: 950 }
let samples = [];
let counted; // each node's new keys and replays since its start, and when they were read
const elections = new Map(); // the changes of leader within the charts, by term. A node remembers only the last ten

const sum = numbers => numbers.reduce((a, b) => a + b, 0);
const colourOf = id => `var(--node${Math.max(0, last.cluster.nodes.findIndex(n => n.id === id)) % nodeColours})`;

// count adds a sample for the time since its last call.
function count() {
  if (last.at - counted?.at < 1000) return;
  const counts = new Map(last.cluster.nodes.filter(n => !isDown(n)).map(n => [n.id, [n.new_keys ?? 0, n.replays ?? 0]]));
  // A counter that has fallen is that of a restarted node, and began at 0.
  const growth = (id, value, i) => {
    const before = counted.counts.get(id)?.[i] ?? value;
    return value < before ? value : value - before;
  };
  const served = counted && new Map([...counts].map(([id, values]) => [id, values.map((value, i) => growth(id, value, i))]));
  samples = [...samples.filter(s => s.to > last.at - chartSpan), { from: counted?.at ?? last.at - 2000, to: last.at, served, stored: storedKeys(last.cluster.records) }];
  counted = { at: last.at, counts };
}

// recentShares returns each node's share of the recent new keys and replays, from 0 to 1. It is empty if there were none.
function recentShares() {
  const recent = samples.filter(s => s.served && s.to > counted.at - shareSpan);
  const served = last.cluster.nodes.map(n => [n.id, sum(recent.flatMap(s => s.served.get(n.id) ?? []))]), all = sum(served.map(([, n]) => n));
  return new Map(all ? served.map(([id, n]) => [id, n / all]) : []);
}

function shareBar(id, shares) {
  if (!shares.has(id)) return span("soft", "no load");
  const percent = Math.round(100 * shares.get(id)) + "%";
  return make("span", { className: "share" }, draw("svg", { "aria-hidden": true }, draw("rect", { width: percent, height: "100%", fill: colourOf(id) })), percent);
}

// place returns where a time is in a chart: 0 at its left edge, and 1 at the last reading.
const place = time => Math.min(1, Math.max(0, 1 - (last.at - time) / chartSpan));

// bar draws the parts of a sample on top of each other. Each part has a value, and may be that of a node.
function bar(sample, parts, highest) {
  const x = place(sample.from), width = Math.max(0, place(sample.to) - x - 0.003);
  let y = 1;
  return parts.map(({ value, id }) => draw("rect", { x, width, y: y -= value / highest, height: value / highest, fill: id ? colourOf(id) : "inherit" }));
}

// leaderLines draws a line for each change of leader. It names the new leader, unless the next name would overlap.
function leaderLines() {
  const clusterAhead = Date.parse(last.cluster.cluster_time) - last.at, letterWidth = 0.035;
  for (const c of changes()) if (c.leader && c.leader !== c.previous) elections.set(c.term, { leader: c.leader, time: Date.parse(c.at) - clusterAhead });
  for (const [term, { time }] of elections) if (!place(time)) elections.delete(term);
  let named = Infinity; // the place of the next name to the right
  return [...elections.values()].sort((a, b) => b.time - a.time).flatMap(({ leader, time }) => {
    const x = 100 * place(time) + "%", line = draw("line", { x1: x, x2: x, y2: "100%" });
    if (named - place(time) < letterWidth * leader.length) return [line];
    named = place(time);
    return [line, draw("text", { x, y: -4, "text-anchor": named > 0.95 ? "end" : named < 0.05 ? "start" : "middle" }, leader)];
  });
}

// chart shows a figure above its recent values.
const chart = (figure, name, bars) => make("div", {},
  make("p", {}, make("b", {}, figure), " ", span("soft", name)),
  draw("svg", { "aria-hidden": true }, draw("svg", { viewBox: "0 0 1 1", preserveAspectRatio: "none" }, ...bars), ...leaderLines()),
  make("small", {}, span("", duration(chartSpan) + " ago"), span("", "now")));

function showWork({ records, nodes }) {
  const rated = samples.filter(s => s.served), keys = storedKeys(records);
  const rates = (s, i) => [...s.served].map(([id, served]) => ({ id, value: 1000 * served[i] / (s.to - s.from) }));
  const total = (s, i) => sum(rates(s, i).map(rate => rate.value));
  const highest = Math.max(1, ...rated.flatMap(s => [total(s, 0), total(s, 1)])), mostKeys = Math.max(1, ...samples.map(s => s.stored));
  put(at("work"), [
    ...["new keys per second", "replays per second"].map((name, i) =>
      chart(rated.length ? number(total(rated.at(-1), i).toFixed(highest < 10 ? 1 : 0)) : "–", name, rated.flatMap(s => bar(s, rates(s, i), highest)))),
    chart(number(keys), keys === 1 ? "stored key" : "stored keys", samples.flatMap(s => bar(s, [{ value: s.stored }], mostKeys))),
  ]);
  const entry = (sign, text) => make("span", {}, draw("svg", { "aria-hidden": true }, sign), text);
  put(at("legend"), [
    ...nodes.map(n => entry(draw("rect", { width: "100%", height: "100%", rx: 2, fill: colourOf(n.id) }), n.id)),
    entry(draw("line", { x1: "50%", x2: "50%", y2: "100%" }), "new leader"),
  ]);
}
