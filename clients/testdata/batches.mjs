// Tests batches and growing pages. The arguments are the URLs of nodes with the unique field "email".
// The program must end by itself.
import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import http from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { Onced } from "onced";

const { Node } = await import(new URL("node.js", import.meta.resolve("onced")));
const nodes = process.argv.slice(2);
const range = (length) => [...Array(length).keys()];
const jsonl = { "Content-Type": "application/jsonl" };

function refuse(response, status, code, headers) {
  response.writeHead(status, headers).end(JSON.stringify({ type: `urn:onced:${code}`, detail: code, retryable: status === 503 }));
}

/**
 * Starts a proxy for a node. A request is passed on, unless `proxy.fault` returns true. That function gets the
 * request, whose `forward` returns the node's response, and the proxy's response.
 */
async function startProxy() {
  const proxy = { seen: [], fault: undefined, batches: () => proxy.seen.filter(({ isBatch }) => isBatch) };
  const server = http.createServer(async (incoming, response) => {
    const { url, method, headers } = incoming;
    const body = await text(incoming).catch(() => ""); // the client has given up
    const forward = async () => {
      const [reply] = await once(http.request(nodes[0] + url, { method, headers: { ...headers, authorization: [] } }).end(body), "response");
      return { status: reply.statusCode, headers: reply.headers, body: await text(reply) };
    };
    const keys = body.split("\n").filter(Boolean).map((line) => JSON.parse(line).idempotencyKey);
    const request = { url, headers, keys, size: Buffer.byteLength(body), isBatch: url === "/create/batch", forward };
    proxy.seen.push(request);
    if (await proxy.fault?.(request, response)) return;
    const reply = await forward();
    response.writeHead(reply.status, reply.headers).end(reply.body);
  });
  await once(server.on("connection", (socket) => socket.unref()).listen(0, "127.0.0.1").unref(), "listening");
  return Object.assign(proxy, { url: `http://127.0.0.1:${server.address().port}` });
}

const createEach = (onced, ...keys) => keys.map((key) => onced.createResource(key, { key }));

/** Returns a client to which all its proxies have offered batches. */
async function batching(proxies, config) {
  const onced = new Onced({ nodes: proxies.map(({ url }) => url), ...config });
  for (let round = 0; round < 1_000 && proxies.some((proxy) => proxy.batches().length === 0); round++) {
    await Promise.allSettled(range(4).map((n) => onced.createResource(n, { key: `offer-${n}` })));
  }
  for (const proxy of proxies) {
    assert.notEqual(proxy.batches().length, 0, "no batch was sent");
    proxy.seen = [];
  }
  return onced;
}

test("a lone create neither asks for batches nor joins one", async () => {
  const proxy = await startProxy();
  await new Onced({ nodes: [proxy.url] }).createResource(1);
  assert.equal(proxy.seen[0].headers["onced-batch"], undefined);
  await (await batching([proxy])).createResource(1);
  assert.deepEqual(proxy.batches(), []);
});

test("a node that makes no offer gets no batch", async () => {
  const proxy = await startProxy();
  proxy.fault = ({ headers }) => void delete headers["onced-batch"];
  const onced = new Onced({ nodes: [proxy.url] });
  for (const round of range(3)) await Promise.all(createEach(onced, `no-offer-${round}-a`, `no-offer-${round}-b`));
  assert.deepEqual(proxy.batches(), []);
});

test("each create of a batch gets what it would get alone", async () => {
  const proxy = await startProxy();
  const onced = await batching([proxy]);
  const data = { email: "ann@example.com", note: 'grüße\n\u2028😀 "\\', id: 1234567890123456789n };
  const original = await onced.createResource(data, { key: "ann", expiresIn: "1h" });
  const [replay, reused, duplicate, invalid, large, created] = await Promise.all([
    [data, { key: "ann" }], [1, { key: "ann" }], [data, { key: "ann-again" }], [1, { key: "short", ttl: "1ms" }], ["x".repeat(33 << 10), { key: "large" }], [[data.note], { key: "new" }],
  ].map((create) => onced.createResource(...create).catch((error) => error)));
  assert.deepEqual(proxy.batches()[0].keys, ["ann", "ann", "ann-again", "short", "new"]);
  assert.deepEqual(replay, { ...original, replayed: true });
  assert.deepEqual([reused.name, reused.key, invalid.code, invalid.key], ["KeyReused", "ann", "bad-request", "short"]);
  assert.deepEqual([duplicate.name, duplicate.resourceId, duplicate.field], ["DuplicateResource", original.id, "email"]);
  assert.equal(large.data.length, 33 << 10);
  assert.deepEqual(await onced.createResource([data.note], { key: "new" }), { ...created, replayed: true });
});

test("a burst stays within the limits of batches", async () => {
  for (const [count, size, most] of [[1_080, 1, 1_024], [60, 10_000, 52]]) {
    const proxy = await startProxy();
    const onced = await batching([proxy]);
    const full = Promise.withResolvers();
    proxy.fault = async () => {
      if (new Set(proxy.seen.flatMap(({ keys }) => keys)).size === count) full.resolve();
      await full.promise;
    };
    const created = await Promise.all(range(count).map((n) => onced.createResource("x".repeat(size), { key: `burst-${size}-${n}` })));
    assert.equal(new Set(created.map(({ id }) => id)).size, count);
    assert.ok(proxy.batches().every(({ keys, size }) => keys.length <= 256 && size <= 256 << 10));
    assert.ok(proxy.seen.filter(({ isBatch }) => !isBatch).length >= count - most);
  }
});

test("a create does not wait for batches that hang", async () => {
  const proxy = await startProxy();
  const onced = await batching([proxy]);
  const [held, released] = [[], Promise.withResolvers()];
  for (const n of range(3)) {
    const arrived = Promise.withResolvers();
    proxy.fault = ({ keys }) => (keys.some((key) => key.startsWith("held")) ? (arrived.resolve(), released.promise) : false);
    held.push(...createEach(onced, `held-${n}-a`, `held-${n}-b`));
    await arrived.promise;
  }
  await onced.createResource(1, { key: "not-held" });
  released.resolve();
  await Promise.all(held);
});

test("the creates of a batch leave a node that hangs", async () => {
  const proxies = [await startProxy(), await startProxy()];
  const onced = await batching(proxies);
  proxies[0].fault = () => true;
  const keys = range(8).map((n) => `hung-${n}`);
  assert.deepEqual((await Promise.all(createEach(onced, ...keys))).map(({ data }) => data), keys);
});

test("a result arrives with its line, and a response that breaks off is retried", async () => {
  const proxy = await startProxy();
  const onced = await batching([proxy]);
  proxy.fault = async ({ forward }, response) => {
    proxy.fault = undefined;
    const { body } = await forward();
    response.writeHead(200, jsonl).write(`${body.split("\n").find((line) => JSON.parse(line).index === 0)}\n{"index":1,`);
    await first;
    return response.destroy();
  };
  const [first, second] = createEach(onced, "whole", "broken");
  assert.deepEqual([(await first).data, (await second).data, (await second).replayed], ["whole", "broken", true]);
});

test("a response that stays open after its last line is closed", async () => {
  const proxy = await startProxy();
  const onced = await batching([proxy]);
  const closed = Promise.withResolvers();
  proxy.fault = async ({ forward }, response) => (response.on("close", closed.resolve).writeHead(200, jsonl).write((await forward()).body), true);
  await Promise.all(createEach(onced, "open-a", "open-b"));
  const running = setInterval(() => {}, 1_000); // the proxy does not keep the process running
  await closed.promise;
  clearInterval(running);
});

test("a try that is given up leaves its neighbours alone, and the last one aborts the request", async () => {
  const proxy = await startProxy();
  const arrived = Promise.withResolvers();
  proxy.fault = (request, response) => (arrived.resolve([request, response]), true);
  const { batches } = new Node(new URL(proxy.url));
  const add = (key) => batches.add(JSON.stringify({ idempotencyKey: key, data: 1 }), 50, {});
  const giveUp = (line) => (line.destroy(new Error("given up")), assert.rejects(line.reply, /given up/));
  const [queued, early, kept, late] = ["queued", "early", "kept", "late"].map(add);
  await giveUp(queued);
  const [{ keys }, response] = await arrived.promise;
  assert.deepEqual(keys, ["early", "kept", "late"]);
  await giveUp(early);
  response.writeHead(200, { ...jsonl, "Onced-Cut-Off": "true" }).write('{"index":1,"status":503,"replayed":false,"retry_after":5,"body":"{}"}\n');
  assert.deepEqual(await kept.reply, { status: 503, headers: { "retry-after": "5", "onced-cut-off": "true" }, text: "{}" });
  response.socket.ref();
  await Promise.all([giveUp(late), once(response, "close")]);
});

test("a batch that is refused is sent singly, and its node gets none for 30 s", async (t) => {
  let now = performance.now();
  t.mock.method(performance, "now", () => now);
  for (const status of [404, 413, 200]) {
    const proxy = await startProxy();
    const onced = await batching([proxy]);
    proxy.fault = ({ isBatch }, response) => isBatch && response.writeHead(status).end("<html>");
    for (const [pause, batches] of [[0, 1], [0, 1], [29_000, 1], [2_000, 2]]) {
      now += pause;
      await Promise.all([onced.createResource(1), onced.createResource(2)]);
      assert.equal(proxy.batches().length, batches);
    }
  }
});

test("batches go on with a new token", async () => {
  const proxy = await startProxy();
  writeFileSync("batches.token", "first");
  const onced = await batching([proxy], { tokenFile: "batches.token" });
  const rotate = (token) => {
    writeFileSync("batches.token", token);
    proxy.fault = ({ headers }, response) => headers.authorization !== `Bearer ${token}` && (refuse(response, 401, "unauthenticated"), true);
  };
  rotate("second");
  for (const round of range(2)) await Promise.all(createEach(onced, `token-${round}-a`, `token-${round}-b`));
  assert.equal(proxy.batches().at(-1).headers.authorization, "Bearer second");
  rotate("third");
  assert.deepEqual((await onced.createResources([{ data: 1 }, { data: 2 }])).map(({ value }) => value.data), [1, 2]);
  assert.equal(proxy.batches().at(-1).headers.authorization, "Bearer third");
});

test("an overload is the error of each create", async (t) => {
  t.mock.method(performance, "now", () => 0);
  const proxy = await startProxy();
  const onced = await batching([proxy], { timeout: "2900ms" }); // too short for a retry
  proxy.fault = (_, response) => (refuse(response, 503, "overloaded", { "Retry-After": 30 }), true);
  const errors = await Promise.all(createEach(onced, "a", "b").map((call) => call.catch((error) => error)));
  assert.deepEqual(errors.map(({ name, key, retryAfter }) => [name, key, retryAfter]), [["Unavailable", "a", 30], ["Unavailable", "b", 30]]);

  proxy.seen = [];
  const outcomes = await onced.createResources(range(300).map((n) => ({ data: n, key: `late-${n}` })));
  assert.deepEqual(outcomes.map(({ reason }) => [reason.name, reason.key, reason.retryAfter]), range(300).map((n) => ["Unavailable", `late-${n}`, 30]));
  assert.deepEqual([outcomes[255].reason.code, /not sent/.test(outcomes[256].reason.message)], ["overloaded", true]);
  assert.ok(proxy.seen.every(({ keys }) => !keys.includes("late-256")));
});

test("createResources returns an outcome for each create, in order", async () => {
  const onced = new Onced({ nodes });
  assert.deepEqual(await onced.createResources([]), []);
  await assert.rejects(onced.createResources({ data: 1 }), { code: "bad-request" });
  const bob = { email: "bob@example.com" };
  const odd = [{ data: bob, key: "bob" }, { data: bob, key: "bob-again" }, { data: 1, key: "bob" }, { data: new Map(), key: "map" }, { data: 1, key: "typo", tll: "1h" }, { data: "x".repeat(300 << 10), key: "huge" }, null];
  const outcomes = await onced.createResources([...odd, ...range(600).map((n) => ({ data: n }))]);
  assert.deepEqual(outcomes.splice(0, odd.length).map(({ value, reason }) => value?.key ?? `${reason.code} ${reason.key}`),
    ["bob", "duplicate-resource bob-again", "key-reused bob", "bad-request map", "bad-request typo", "huge", "bad-request undefined"]);
  assert.deepEqual(outcomes.map(({ value }) => value.data), range(600));
  const ids = [0, 300, 599].map((n) => outcomes[n].value.id); // of three batches, since a retry may overtake within one
  assert.deepEqual(ids, ids.toSorted());
});

test("createResources repeats only what a retry may help, and falls back to single creates", async () => {
  const proxy = await startProxy();
  const create = async (...keys) => {
    proxy.seen = [];
    const outcomes = await new Onced({ nodes: [proxy.url] }).createResources(keys.map((key) => ({ data: key, key })));
    assert.deepEqual(outcomes.map(({ value }) => value.data), keys);
    return [...new Set(proxy.seen.map(({ keys }) => keys.join()))];
  };
  proxy.fault = async ({ forward }, response) => {
    proxy.fault = undefined;
    const stored = (await forward()).body.split("\n").find((line) => JSON.parse(line).index === 1);
    const failed = JSON.stringify({ index: 2, status: 503, body: '{"type":"urn:onced:unavailable","retryable":true}' });
    return response.writeHead(200, jsonl).end(`${failed}\n${stored}\n`);
  };
  assert.deepEqual(await create("missing", "stored", "failed"), ["missing,stored,failed", "missing,failed"]);
  proxy.fault = ({ isBatch }, response) => isBatch && response.writeHead(404).end();
  assert.deepEqual(await create("one", "two", "three"), ["one,two,three", "one", "two", "three"]);
});

test("pages grow while they are fast, and shrink after a slow page or a failed try", async (t) => {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const direct = new Onced({ nodes });
  const [after, ...ids] = (await direct.createResources(range(3_301).map((n) => ({ data: n })))).map(({ value }) => value.id).sort();
  for (const follow of [false, true]) {
    const proxy = await startProxy();
    proxy.fault = (_, response) => {
      if (proxy.seen.length === 5) now += 500;
      return proxy.seen.length === 6 && response.destroy();
    };
    const got = [];
    for await (const { id } of new Onced({ nodes: [proxy.url] }).resources({ after, follow })) if (got.push(id) === ids.length) break;
    assert.deepEqual(got, ids);
    assert.deepEqual(proxy.seen.slice(0, 8).map(({ url }) => Number(/limit=(\d+)/.exec(url)?.[1] ?? 100)), [100, 200, 400, 800, 1_000, 500, 100, 200]);
  }
});
