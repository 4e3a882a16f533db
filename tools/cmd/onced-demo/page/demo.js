"use strict";
const at = id => document.getElementById(id);
const still = matchMedia("(prefers-reduced-motion: reduce)");

// make returns an element with attributes, and elements or text in it.
function make(name, attributes, ...content) {
  const e = name === "svg" || name === "g" || name === "line" || name === "circle" || name === "text"
    ? document.createElementNS("http://www.w3.org/2000/svg", name) : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) e.setAttribute(key, value);
  e.append(...content);
  return e;
}

// set changes a text only if it is another, so that screen readers do not repeat it.
const set = (e, text) => e.textContent === String(text) || (e.textContent = text);

const places = { n1: [170, 42], n2: [60, 130], n3: [280, 130] };
const links = [["n1", "n2"], ["n1", "n3"], ["n2", "n3"]];
let view; // the last one from the demo
let ahead = 0; // of the demo's clock, in ms
const margin = 40; // to the left of a chart, for its scale

function build() {
  for (const [a, b] of links) {
    const [x1, y1] = places[a], [x2, y2] = places[b];
    at("links").append(make("line", { x1, y1, x2, y2 }));
  }
  at("links").append(make("circle", { r: 4 }), make("circle", { r: 4 }));
  for (const [id, [x, y]] of Object.entries(places)) {
    at("nodes").append(make("g", { id }, make("circle", { cx: x, cy: y, r: 28 }), make("text", { x, y: y + 5 }, id), make("text", { x, y: y + 57 })));
  }
  for (const r of view.rows) {
    const cell = name => make("td", { "data-name": name });
    at("rows").append(make("tr", {}, make("th", { scope: "row" }, r.name, make("canvas", { role: "img", "aria-label": "Orders per second " + r.name + ", over the last minute" })),
      cell("orders"), cell("sent again"), cell("charged twice"), cell("longest wait")));
  }
}

// show puts a view on the page, but for the charts.
function show() {
  if (!at("rows").children.length) build();
  if (at("headline").textContent !== view.headline) at("headline").replaceChildren(...view.headline.split(/(?<=\. )/).map(sentence => make("span", {}, sentence)));
  set(at("detail"), view.detail);
  set(at("state"), view.leader ? "term " + view.term : "no leader");
  for (const n of view.nodes) {
    at(n.id).setAttribute("class", n.role);
    set(at(n.id).lastChild, n.role);
  }
  links.forEach(([a, b], i) => at("links").children[i].classList.toggle("gone", ![a, b].every(runs)));
  at("ring").classList.toggle("gone", !view.leader);
  if (view.leader) at("ring").style.transform = "translate(" + places[view.leader].map(v => v + "px") + ")";
  view.rows.forEach((r, i) => {
    const cells = at("rows").children[i].children;
    set(cells[1], r.orders);
    set(cells[2], r.again);
    set(cells[3], r.twice);
    cells[3].className = "twice " + (r.twice ? "bad" : "good");
    set(cells[4], r.longest.toFixed(2) + " s");
  });
  const shown = view.events.slice(-6).reverse();
  if (shown.map(e => e.at + e.text).join() !== at("events").dataset.shown) {
    at("events").dataset.shown = shown.map(e => e.at + e.text).join();
    at("events").replaceChildren(...shown.map(e => make("li", {}, make("time", {}, new Date(e.at).toLocaleTimeString("en-GB") + "." + String(e.at % 1000).padStart(3, "0").slice(0, 2)), e.text)));
  }
  at("kill").disabled = at("pause").disabled = !view.leader;
  at("service").disabled = !view.may_crash;
  at("ui").hidden = !view.ui;
  at("ui").href = view.ui;
  at("restart").disabled = !view.nodes.some(n => n.role === "killed" || n.role === "paused");
}

const runs = id => ["leader", "follower"].includes(view.nodes.find(n => n.id === id).role);

// draw draws the charts, and the leader's heartbeats. A bar is half a second of orders; those that were charged twice
// are on top.
function draw() {
  requestAnimationFrame(draw);
  if (!view || views.readyState !== EventSource.OPEN) return; // the last picture stays
  const now = Date.now() + ahead, minute = 60000, style = getComputedStyle(document.documentElement);
  const color = name => style.getPropertyValue(name);
  const most = Math.max(24, ...view.rows.flatMap(r => r.bars.map(b => b.orders)));
  view.rows.forEach((r, i) => {
    const canvas = at("rows").children[i].querySelector("canvas"), scale = devicePixelRatio;
    const width = canvas.clientWidth, height = canvas.clientHeight, c = canvas.getContext("2d");
    if (canvas.width !== Math.round(width * scale)) [canvas.width, canvas.height] = [width * scale, height * scale].map(Math.round);
    c.setTransform(scale, 0, 0, scale, 0, 0);
    c.clearRect(0, 0, width, height);
    const step = view.bar_length / minute * (width - margin), x = time => width - (now - time) / view.bar_length * step, top = i ? 6 : 22;
    const rect = (b, from, to, fill) => {
      c.fillStyle = fill;
      c.fillRect(x(b.slot * view.bar_length), height - to / most * (height - top), Math.max(1, step - 1.5), (to - from) / most * (height - top));
    };
    scaleLine(c, height - 40 * view.bar_length / 1000 / most * (height - top), width, color);
    for (const b of r.bars.filter(b => x(b.slot * view.bar_length) >= margin)) {
      rect(b, 0, b.orders - b.twice, color("--bar"));
      if (b.twice) rect(b, b.orders - b.twice, b.orders, color("--bad"));
    }
    mark(c, x, i, height, color);
  });
  beat(now);
}

// scaleLine shows where 40 orders a second are.
function scaleLine(c, y, width, color) {
  c.font = "12px Inter, system-ui, sans-serif";
  c.strokeStyle = color("--line");
  c.fillStyle = color("--soft");
  c.beginPath();
  c.moveTo(margin - 6, Math.round(y) + .5);
  c.lineTo(width, Math.round(y) + .5);
  c.stroke();
  c.fillText("40/s", 0, y + 4);
}

// mark draws a line for each event, and above the first chart what it was: a loss to the left of its line, all else to
// the right. The latest are written first, and a text for which there is no room is left out.
function mark(c, x, row, height, color) {
  c.font = "600 13px Inter, system-ui, sans-serif";
  c.lineWidth = 1.5;
  const taken = [];
  for (const e of view.events.toReversed()) {
    const place = Math.round(x(e.at)), lost = e.kind === "lost" || e.kind === "crash";
    if (place < margin) break;
    c.strokeStyle = color(lost || e.kind === "leader" ? "--text" : "--soft"); // a red line would look like a double charge
    c.fillStyle = lost ? color("--bad") : c.strokeStyle;
    c.beginPath();
    c.moveTo(place, row ? 0 : 18);
    c.lineTo(place, height);
    c.stroke();
    const wide = c.measureText(e.mark).width, from = lost ? place - wide - 4 : place + 4;
    if (row || e.kind === "back" || from < 0 || from + wide > c.canvas.clientWidth || taken.some(t => from < t.to && from + wide > t.from)) continue;
    taken.push({ from: from - 6, to: from + wide + 6 });
    c.fillText(e.mark, from, 13);
  }
  c.lineWidth = 1;
}

// beat moves two heartbeats from the leader to its followers.
function beat(now) {
  const followers = view.nodes.filter(n => n.role === "follower");
  [...at("links").querySelectorAll("circle")].forEach((dot, i) => {
    const seen = view.leader && followers[i] && !still.matches;
    dot.classList.toggle("gone", !seen);
    if (!seen) return;
    const [from, to] = [places[view.leader], places[followers[i].id]], way = now % 1000 / 1000;
    dot.setAttribute("cx", from[0] + (to[0] - from[0]) * way);
    dot.setAttribute("cy", from[1] + (to[1] - from[1]) * way);
  });
}

const act = action => fetch(action, { method: "POST" });
for (const action of ["kill", "pause", "restart", "service"]) {
  at(action).addEventListener("click", () => act(action));
  addEventListener("keydown", e => e.key === action[0] && !e.repeat && !e.ctrlKey && !e.metaKey && !e.altKey && act(action));
}

const views = new EventSource("view");
views.onmessage = message => {
  view = JSON.parse(message.data);
  ahead = view.now - Date.now();
  show();
};
views.onerror = () => {
  set(at("state"), "the demo has ended: start it again with scripts/cluster demo");
  for (const b of document.querySelectorAll("button")) b.disabled = true;
};
requestAnimationFrame(draw);
