"use strict";
// Elements, texts, and requests to the node. pages.go joins the scripts of this directory into one.

const at = id => document.getElementById(id);
const number = n => Number(n).toLocaleString("en");
const plural = (n, one, many) => number(n) + " " + (n === 1 ? one : many);

function size(bytes) {
  const [unit, length] = [["GiB", 2 ** 30], ["MiB", 2 ** 20]].find(([, length]) => bytes >= length) ?? ["KiB", 2 ** 10];
  return (bytes / length).toFixed(1) + " " + unit;
}

// clock shows a time, with the day unless it was within the last 12 hours.
function clock(time) {
  const at = new Date(time), day = Date.now() - at > 432e5 ? at.toLocaleDateString() + " " : "";
  return day + at.toLocaleTimeString([], { hourCycle: "h23" });
}

function duration(ms) {
  for (const [unit, length] of [["days", 864e5], ["h", 36e5], ["min", 6e4]]) if (ms >= 2 * length || length === 6e4 && ms >= length) return Math.floor(ms / length) + " " + unit;
  return "under 1 min";
}

// exactly shows a duration without rounding it: "24 h", or "1 min 30 s".
const exactly = ms => [[Math.floor(ms / 36e5), "h"], [Math.floor(ms % 36e5 / 6e4), "min"], [ms % 6e4 / 1000, "s"]].filter(([n]) => n).flat().join(" ");

// visible spells out characters that hide or reorder text. With U+202E, the key "order-21" could look like "order-12".
const visible = text => text.replace(/[^\P{Cc}\n\r\t]|\p{Bidi_Control}/gu, c => "\\u" + c.charCodeAt(0).toString(16).padStart(4, "0"));

// make returns an element with texts or elements in it. Markup in a text has no effect.
function make(name, properties, ...content) {
  const e = Object.assign(document.createElement(name), properties);
  e.append(...content.map(c => typeof c === "string" ? visible(c) : c));
  return e;
}

const span = (className, text) => make("span", { className }, text);
const code = text => make("code", {}, text);

// draw is make for SVG.
function draw(name, attributes, ...content) {
  const e = document.createElementNS(at("map").namespaceURI, name);
  for (const [attribute, value] of Object.entries(attributes)) e.setAttribute(attribute, value);
  e.append(...content);
  return e;
}

// put makes elements the content of a place. It keeps those that have not changed: somebody may be reading them, or about
// to press a button. If an element with the focus has changed, the same control of the new one gets the focus.
function put(place, elements) {
  const name = (e, i) => e.dataset.of ?? i;
  const old = new Map([...place.children].map((e, i) => [name(e, i), e]));
  const shown = elements.map((e, i) => {
    const before = old.get(name(e, i));
    const details = before?.querySelector("details");
    if (details) e.querySelector("details").open = details.open;
    return before?.isEqualNode(e) ? before : e;
  });
  if (shown.length === place.children.length && shown.every((e, i) => e === place.children[i])) return;
  const focused = document.activeElement, successor = shown.find((e, i) => old.get(name(e, i))?.contains(focused));
  place.replaceChildren(...shown);
  const isSame = e => e.className === focused.className && e.href === focused.href;
  [...successor?.querySelectorAll(focused.localName) ?? []].find(isSame)?.focus({ preventScroll: true });
}

// pairs returns a list of the names and values of an object. It leaves out empty values.
const pairs = fields => make("dl", {}, ...Object.entries(fields).filter(([, value]) => value !== undefined && value !== "")
  .flatMap(([name, value]) => [make("dt", {}, name.replaceAll("_", " ")), make("dd", {}, value instanceof Node ? value : String(value))]));

// fillTable shows objects as rows. On a phone, each cell shows the name of its column.
function fillTable(table, rows, ifEmpty) {
  if (!rows.length) return put(table, [make("tbody", {}, make("tr", {}, make("td", {}, ifEmpty)))]);
  const names = Object.keys(rows[0]).filter(name => rows.some(row => row[name]));
  const cell = (row, name) => {
    const e = make("td", {}, row[name] || "");
    e.dataset.name = name;
    return e;
  };
  put(table, [
    make("thead", {}, make("tr", {}, ...names.map(name => make("th", { scope: "col" }, name)))),
    ...rows.map(row => make("tbody", {}, make("tr", {}, ...names.map(name => cell(row, name))))),
  ]);
}

// groups returns lists of the items that have the same name.
function groups(items, nameOf) {
  const all = new Map();
  for (const item of items) all.set(nameOf(item), [...all.get(nameOf(item)) ?? [], item]);
  return [...all.values()];
}

// The token is stored for this tab only. It is sent as a header, so no page of another origin can use it. If the browser
// refuses storage, it is forgotten when the page is closed or reloaded.
let kept = "";
function token() {
  try {
    return sessionStorage.getItem("token") ?? "";
  } catch {
    return kept;
  }
}
function keep(value) {
  kept = value;
  try {
    if (value) sessionStorage.setItem("token", value);
    else sessionStorage.removeItem("token");
  } catch {}
}

// ask sends a request to the node, and returns the status and the JSON of the response. timeout is in milliseconds.
async function ask(path, body, timeout = 15000) {
  const headers = token() ? { Authorization: "Bearer " + token() } : {};
  if (body) headers["Content-Type"] = "application/json";
  const response = await fetch("../" + path, { method: body ? "POST" : "GET", body: body && JSON.stringify(body), cache: "no-store", headers, signal: AbortSignal.timeout(timeout) });
  return { status: response.status, ok: response.ok, body: await response.json().catch(() => ({})) };
}
