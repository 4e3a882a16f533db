// Keys: their cards, the actions on a blocked one, and the search.

// A browser drops the path segments . and .., so the node takes these keys with a space after them.
const keyPath = r => "v1/keys/" + encodeURIComponent(r.key).replace(/^\.\.?$/, "$&%20");
const recordID = r => [r.namespace, r.key, r.fence].join();
const inNamespace = r => r.namespace ? "?namespace=" + encodeURIComponent(r.namespace) : "";
const needsDecision = r => r.state === "unknown" && r.on_lapse === "block";

// isPending reports whether the service responded to the last outcome check with pending. The text is from gateway/settle.go.
const isPending = r => needsDecision(r) && /Onced-Outcome is "pending"/.test(r.last_answer ?? "");

// owner splits the namespace of a gateway's key: "payments/authorization:38ab8223…" is the caller "38ab8223…" of the
// service "payments". Any other namespace is shown whole.
function owner({ namespace }) {
  const [, service, caller] = namespace.match(/^(?:([^/]+)\/)?.+:([0-9a-f]{8})[0-9a-f]{24}$/) ?? [];
  return caller ? { Service: service, Caller: code(caller + "…") } : { Namespace: namespace };
}

// title says which request r is about.
const title = r => make("div", {}, make("h3", {}, r.path ? r.method + " " + r.path : r.key), r.path ? make("p", { className: "key" }, code(r.key)) : "");

function state(r) {
  if (needsDecision(r)) return make("b", { className: "bad" }, "Outcome unknown");
  const [className, text] = {
    completed: [r.response?.status < 400 ? "good" : "", "Completed" + (r.response ? " with " + r.response.status : "")],
    claimed: ["", "In flight"], cancelled: ["", "Cancelled"], unknown: ["wait", "Outcome unknown: the next retry runs"],
  }[r.state] ?? ["", r.state];
  return make("b", { className }, text);
}

const headerLines = r => Object.entries(r.check_headers ?? {}).map(([name, value]) => name + ": " + value).join("\n");

// card shows the record of a key.
function card(r) {
  const { response, ...fields } = r, blocks = needsDecision(r);
  const same = other => other.key + ", operation " + other.operation;
  const decision = (className, label, consequence) => make("button", { className, onclick: () => className === "check" ? requestCheck(r) : decide(r, className === "done") }, make("b", {}, label), make("small", {}, consequence));
  const e = make("li", {},
    make("p", { className: "state" }, state(r), span("soft", (r.attempt > 1 ? plural(r.attempt, "attempt", "attempts") + ", the first " : "started ") + duration(now() - Date.parse(r.created_at)) + " ago")),
    title(r),
    pairs({
      ...owner(r), Operation: code(r.hash + "…"), "Last outcome check": r.last_answer,
      "Expires in": r.expires_at && r.state !== "claimed" ? duration(Date.parse(r.expires_at) - now()) + ", after which a retry runs again" : "",
      "Duplicate of": r.same_as && same(r.same_as), "Later duplicates": r.same_later?.map(same).join("\n"),
      Response: response?.body_dropped ? "Erased, or too large or a stream and so never stored. The request does not run again."
        : response?.body && code(response.body.length > 200 ? response.body.slice(0, 200) + "…" : response.body),
    }),
    isPending(r) ? make("p", { className: "bad" }, "The service reports this request as pending. If it keeps a ledger, do not record a response or allow a retry: the row would stay begun, and the charge would never be booked. Read the service's log, fix the cause or end the row with ", code("onced_resolve"), ", and then use “Ask the service”.") : "",
    blocks ? make("div", { className: "decisions" },
      r.route ? decision("check", "Ask the service", "A gateway checks the outcome at the route's settle path.") : "",
      decision("done", "Record a response", isPending(r) ? "Only if the service keeps no ledger." : "The request was processed."),
      decision("again", "Allow a retry", "Only if it had no effect.")) : "",
    make("details", {}, make("summary", {}, "Full record"), pairs({
      ...fields, same_as: undefined, same_later: undefined, check_headers: headerLines(r), "response status": response?.status, "response body": response?.body ?? response?.body_base64,
      ...Object.fromEntries(Object.entries(response?.headers ?? {}).map(([name, values]) => [name, values.join(", ")])),
    })));
  e.dataset.of = recordID(r);
  return e;
}

let blocked = {}; // the last response about the keys that need a decision
let maxCards = 4; // how many of them are shown

// listBlocked returns as many pages of the blocked keys as the cards need, as one response.
async function listBlocked(keys = [], after = "") {
  const page = await ask("v1/keys?state=blocked&all_namespaces=true&after=" + encodeURIComponent(after), undefined, 5000);
  if (!page.ok) return page;
  page.body.keys.unshift(...keys);
  return page.body.next && page.body.keys.length < maxCards ? listBlocked(page.body.keys, page.body.next) : page;
}

// blockedCount returns how many keys need a decision. Only operators get the list.
const blockedCount = () => blocked.ok ? Math.max(blocked.body.total ?? 0, blocked.body.keys.length) : Math.max(0, ...last.cluster.nodes.map(n => n.keys_blocked ?? 0));

function showBlocked() {
  const keys = [...blocked.body?.keys ?? []].sort((a, b) => Date.parse(a.created_at) - Date.parse(b.created_at));
  const shown = keys.slice(0, maxCards), all = blockedCount();
  put(at("blocked"), shown.map(card));
  at("more").textContent = blocked.status === 403 ? "Sign in with an operator token to see the blocked keys."
    : !blocked.ok ? blocked.body?.detail ?? ""
    : all > shown.length ? "Showing " + number(shown.length) + " of " + number(all) + " blocked keys." : "";
  at("show-more").hidden = shown.length === keys.length && !blocked.body?.next;
  at("decide").hidden = !all;
}

// entered returns the response in the form. If the body is empty, it leaves out Content-Type: a client would fail to read
// an empty body as JSON.
function entered() {
  const body = at("body").value, type = at("type").value.trim();
  return { status: Number(at("status").value), headers: body && type ? { "Content-Type": [type] } : {}, body };
}

// fault says why a client could not read the response, or "".
function fault({ headers, body }) {
  const [type = ""] = headers["Content-Type"] ?? [];
  if (!/^application\/([^;]+\+)?json\s*(;|$)/i.test(type)) return "";
  try {
    JSON.parse(body);
    return "";
  } catch (e) {
    return "The body is not JSON: correct the body, or change Content-Type. " + e.message;
  }
}

const inWords = ({ status, headers, body }) => "status " + status + ", " + (headers["Content-Type"] ?? "no Content-Type") + ", and " + (body ? "the body above" : "an empty body");

const errorOf = response => response.body.detail || "The node responded with " + response.status + ".";

const actions = { done: "Record a response", again: "Allow a retry", check: "Ask the service" };
const successes = { done: "The response is recorded.", again: "The next retry runs.", check: "An outcome check is requested." };

// act sends the call for an action on r, and keeps a line with its result. It returns why the call failed, or "".
async function act(r, action, call, body) {
  const line = make("p", {});
  const say = (colour, text) => line.replaceChildren(span("", actions[action] + " for the key "), code(r.key), span("", " in " + r.namespace + ": "), span(colour, text));
  say("wait", "Waiting for the cluster…");
  at("calls").replaceChildren(line, ...at("calls").children);
  const response = await ask(keyPath(r) + call + inNamespace(r), { fence: r.fence, ...body }).catch(() => ({ status: 504, body: { detail: "The node is not responding." } }));
  const failure = response.ok ? "" : (response.status >= 500 ? "The call may still take effect, so look at the key before you try again. " : "") + errorOf(response);
  say(failure ? "bad" : "good", failure || successes[action]);
  if (response.ok && action === "check") checked = r;
  if ([...at("found").children].some(e => e.dataset.of === recordID(r))) clearSearch(); // that card is out of date
  refresh();
  return failure;
}

// openDialog shows the form for an action on r: done, again or check. consequence returns the text above the button. submit
// returns the call and its body, or nothing to keep the form open. The call has the fence of r, so if the key has a newer
// record by then, nothing is changed.
function openDialog(r, action, button, consequence, submit) {
  at("settle").className = action;
  at("question").textContent = actions[action];
  put(at("subject"), [title(r), pairs(owner(r))]);
  at("response").hidden = at("response").disabled = action !== "done";
  at("check").hidden = at("check").disabled = action !== "check";
  at("ledger").hidden = action === "check" || !r.route;
  at("confirm").textContent = button;
  at("cancel").textContent = "Cancel";
  at("confirm").disabled = false;
  at("sent").hidden = true;
  const form = at("settle").querySelector("form");
  form.reset(); // what was entered for another request is not this one's
  form.oninput = () => {
    at("consequence").textContent = consequence();
    at("refusal").textContent = "";
  };
  form.oninput();
  const onsubmit = form.onsubmit = async event => {
    event.preventDefault();
    const [call, body] = submit() ?? [];
    if (!call) return;
    at("confirm").disabled = true;
    at("sent").hidden = false;
    at("cancel").textContent = "Close";
    const failure = await act(r, action, call, body);
    if (form.onsubmit !== onsubmit) return; // the dialog was opened again since
    at("confirm").disabled = false;
    at("sent").hidden = true;
    at("refusal").textContent = failure;
    if (!failure) at("settle").close();
  };
  at("settle").showModal();
}

// decide opens the form for the manual resolution of r.
function decide(r, done) {
  if (!done) {
    openDialog(r, "again", "It had no effect: allow a retry",
      () => "The next retry runs this request again. If the original request was processed, or is still in flight, the customer is charged twice.", () => ["/resolve", { retry: true }]);
    return at("cancel").focus(); // pressing Enter twice must not run a request again
  }
  openDialog(r, "done", "Record this response", () => "From now on every retry gets " + inWords(entered()) + ". The request does not run again.", () => {
    const response = entered();
    at("refusal").textContent = fault(response);
    if (at("refusal").textContent || !response.body && !confirm("Record a response without a body? Every retry gets " + inWords(response) + ".")) return;
    return ["/resolve", { response }];
  });
}

// requestCheck opens the form that requests an outcome check. It shows the stored headers, so a changed value is meant to
// replace the stored one.
function requestCheck(r) {
  openDialog(r, "check", "Request an outcome check",
    () => "If the service finds no row in its ledger (its table of operations), it reports that nothing was done, and the next retry runs. " +
      "So the customer is charged twice if a header names another tenant, or if the ledger did not cover this request.", () => {
      const lines = at("headers").value.split("\n").filter(line => line.trim()).map(line => line.match(/^([^:]+):(.*)$/)?.slice(1).map(part => part.trim()));
      const headers = lines.includes(undefined) ? {} : Object.fromEntries(lines);
      if (Object.keys(headers).length === lines.length) return ["/ask", { headers, ledger_covered: at("covered").checked, replace: Boolean(r.check_headers) }];
      at("refusal").textContent = "Write each header once, on a line of its own, as Name: value.";
    });
  at("headers").value = headerLines(r);
  at("vouch").hidden = at("covered").disabled = Boolean(r.outcome_check);
}

let checked; // the record for which an outcome check was requested last, until the key is no longer blocked

// showChecked shows the result of that check below the search form, since the key's card has then left the blocked keys.
async function showChecked() {
  const r = checked, response = r && await ask(keyPath(r) + inNamespace(r), undefined, 5000).catch(() => undefined);
  if (!response || r !== checked || (response.ok ? needsDecision(response.body) : response.status !== 404)) return;
  checked = undefined;
  put(at("verdict"), [make("p", {}, "The key ", code(r.key), " is no longer blocked" + (response.ok ? ":" : ". It has no record now, so the next retry runs."))]);
  put(at("found"), response.ok ? [card(response.body)] : []);
}

// ranTwice returns a warning for each request that was completed in several namespaces. Equal fingerprints mean the same
// request. A 4xx is left out, since it refused the request: a 401 and then a 201 is one charge.
function ranTwice(records) {
  const done = records.filter(r => r.state === "completed" && r.fingerprint && Math.floor(r.response?.status / 100) !== 4);
  return groups(done, r => r.fingerprint).filter(same => same.length > 1).map(same => make("div", { className: "twice" },
    make("h3", { className: "bad" }, "The same request was processed for " + same.length + " callers"),
    make("p", {}, "The idempotency key and the request are identical. If these callers are the same customer, for example with a renewed token, the customer may have been charged " +
      (same.length === 2 ? "twice" : same.length + " times") + ". Check your service for the operations " + same.map(r => r.hash + "…").join(" and "))));
}

let searches = 0; // counts how often the result was cleared, so that a late response is recognized

function clearSearch() {
  put(at("verdict"), []);
  put(at("found"), []);
  return ++searches;
}

// forgetKeys removes all that the last token was allowed to see.
function forgetKeys() {
  [blocked, checked] = [{}, undefined];
  clearSearch();
  at("settle").close();
  for (const place of ["blocked", "calls", "subject"]) put(at(place), []);
}

async function search() {
  const text = at("key").value.trim(), wanted = { key: text.replace(/^([0-9a-f]{8})…$/, "$1"), namespace: at("namespace").value.trim() };
  const mine = clearSearch(), say = note => put(at("verdict"), [make("p", { className: "soft" }, note)]);
  checked = undefined; // its result would replace this one
  if (wanted.key.endsWith("…")) return say("This text is shortened, and is no idempotency key. Enter the whole key, or its operation.");
  say("Searching…");
  const look = path => ask(path, undefined, 60000).catch(() => ({ body: { detail: "The node is not responding." } }));
  const mayBeOperation = /^[0-9a-f]{8}([0-9a-f]{24})?$/.test(wanted.key); // only the search of all namespaces finds those
  let response = wanted.namespace ? await look(keyPath(wanted) + inNamespace(wanted)) : undefined;
  if (!response || response.status === 404 && mayBeOperation) response = await look("v1/keys?all_namespaces=true&key=" + encodeURIComponent(wanted.key));
  if (response.status === 403 && !wanted.namespace) response = await look(keyPath(wanted)); // all namespaces are for operators
  if (mine !== searches) return;
  const found = (response.ok ? response.body.keys ?? [response.body] : []).filter(r => !wanted.namespace || r.namespace === wanted.namespace);
  const note = found.length ? (response.body.next ? "The first " : "") + plural(found.length, "record", "records") + " as of " + clock(Date.now()) + ":"
    : response.ok ? "No record of this idempotency key in " + (wanted.namespace || "any namespace") + ". The key was never used, or its record has expired or was removed, so the request may still have been processed."
    : errorOf(response);
  const restored = response.body.restored_at ? [make("p", { className: "wait" },
    "The cluster was restored at about " + clock(response.body.restored_at) + ". Requests that came after the backup have no record: check them in your service.")] : [];
  put(at("verdict"), [...ranTwice(found), ...restored, make("p", { className: "soft" }, note)]);
  put(at("found"), found.map(card));
}
