// Calls the client as JavaScript may, whatever the types say, and from inside of other work.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { IncomingMessage } from "node:http";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { Readable } from "node:stream";
import { NothingDone, Onced } from "onced";

// A program and its dependencies may load the package in both ways, and must get the same classes.
const required = createRequire(import.meta.url)("onced");
assert.equal(required.Onced, Onced);
assert.equal(required.NothingDone, NothingDone);
const onNode24 = 'Object.defineProperty(process.versions, "node", { value: "24.1.0" }); require("onced")';
assert.match(spawnSync(process.execPath, ["-e", onNode24], { encoding: "utf8" }).stderr, /needs Node.js 26 or newer, and this is 24.1.0/);

const onced = new Onced({ nodes: process.argv.slice(2) });
let keys = 0;
const fresh = () => `callers-node-${keys++}`;
const fail = (error) => () => { throw error; };
const next = (key) => onced.once(key, () => "free").catch((error) => error.code);

for (const key of [undefined, null, NaN, true, 1.5, 2 ** 53, {}, Object.create(null), ["order", undefined], Promise.resolve("k"), Symbol("k")]) {
  await assert.rejects(onced.once(key, assert.fail), { code: "key-invalid" });
  await assert.rejects(onced.cancel(key), { code: "key-invalid" });
}
for (const key of [90210, 90210n, "90210", { toString: () => "90210" }]) assert.equal(await onced.once(key, () => typeof key), "number");
for (const key of ["mail-undefined", "mail:null:7", "mail_undefined", "null_7", "undefined", "mail-NaN", "sendSMS_NaN", "invoice:cus_NffrFeUfNV2Hib:NaN", "8e03978e-40d5-43e8-bc93-6894a57f9324:NaN"]) {
  for (const call of [() => onced.once(key, assert.fail), () => onced.cancel(key), () => onced.createResource(1, { key })]) {
    await assert.rejects(call, { code: "key-invalid", message: /missing value/ });
  }
}
for (const key of ["annulled-7", "nullable-1", "user-Null", "7undefined", "V1StGXR8-NaN-jdHi6B", "mail:V1StGXR8_jdHi6B-NaN", "NaNoWriMo-7"]) assert.equal(await next(`${key}.js`), "free");

const refused = fresh();
for (const [work, options] of [
  [Promise.resolve()], [function* () {}], [async function* () {}], [assert.fail, null], [assert.fail, () => {}],
  [assert.fail, { settle: "ask" }], [assert.fail, { fingerprint: () => "" }], [assert.fail, { ttl: NaN }], [assert.fail, { onLapse: "" }],
]) await assert.rejects(onced.once(refused, work, options), { code: "bad-request" });
assert.equal(await next(refused), "free");

// None of these may be recorded as done, or free the key.
const mail = () => onced.once(fresh(), () => { throw new NothingDone("the mail server is down"); });
const earlier = mail();
await assert.rejects(earlier, NothingDone);
const constant = new NothingDone("declined");
for (const work of [
  () => assert.fail, () => (function* () {})(), () => ({ parcels: [Promise.resolve()] }), () => ({ "@@observable"() {} }), () => new Error("it broke"),
  () => new Set([1]).values().map(assert.fail), () => ({ sent: [1].values().flatMap(assert.fail) }), () => Iterator.from({ next: assert.fail }),
  () => Iterator.concat([1].values().map(assert.fail)), () => (async function* () {})(), () => Readable.from([1]).map(assert.fail),
  () => ReadableStream.from([1].values().map(assert.fail)), () => ({ *[Symbol.iterator]() {} }), () => new Map([[1, [1].values().map(assert.fail)]]),
  mail, () => mail().catch((error) => error), () => earlier, () => onced.once(fresh(), fail(constant)),
]) {
  const key = fresh();
  await assert.rejects(onced.once(key, work, { onLapse: null }), { code: "outcome-unknown" }, String(work));
  await assert.rejects(onced.once(key, assert.fail, { settle: work, wait: "1ms" }), { code: "outcome-unknown" }, String(work));
  assert.equal(await next(key), "outcome-unknown", String(work));
}

// These only resemble an iterator. Their work is done.
const page = { next: "page-2", readableObjectMode: true, items: ["a", [1]] };
assert.deepEqual(await onced.once(fresh(), () => page), page);
for (const result of [new IncomingMessage(), { next() {} }, new Map([[1, 2]]), Buffer.from("a")]) {
  const key = fresh();
  await assert.rejects(onced.once(key, () => result), { code: "response-not-kept" });
  assert.equal(await next(key), "response-not-kept");
}

// Each of these says itself that it has done nothing.
for (const work of [() => mail().catch((cause) => { throw new NothingDone("nor has this", { cause }); }), () => new NothingDone(), fail(constant), fail(constant)]) {
  const key = fresh();
  await assert.rejects(onced.once(key, work), NothingDone, String(work));
  assert.equal(await next(key), "free", String(work));
}

// A call from the work of its own key fails without waiting. A concurrent call waits, and a later one gets the result.
const own = fresh();
const ownCalls = [() => onced.once(own, assert.fail), () => onced.cancel(own), () => onced.once(fresh(), () => onced.once(own, assert.fail)).catch(({ cause }) => fail(cause)())];
const [began, ended] = [Promise.withResolvers(), Promise.withResolvers()];
const concurrent = began.promise.then(() => next(own));
let later;
await onced.once(own, async () => {
  began.resolve();
  later = ended.promise.then(() => next(own));
  for (const call of ownCalls) await assert.rejects(call, { name: "InProgress", retryable: false, message: /wait for itself/ });
  return "outer";
});
ended.resolve();
assert.deepEqual([await concurrent, await later], ["outer", "outer"]);

for (const filter of [{ email: "a@example.com" }, { signal: new AbortController() }, "a@example.com", () => true]) await assert.rejects(onced.resources(filter).next(), { code: "bad-request" });
await assert.rejects(onced.resources({ limit: 2 }).next(), { code: "bad-request", message: /listResources/ });
for (const none of [undefined, null, {}, { limit: undefined }]) await onced.resources(none).next();

// Integers keep every digit, and Node's own numbers stay numbers.
const exact = { ids: [1234567890123456789n, -(2n ** 53n) - 1n, 10n ** 30n], own: [2 ** 53, 1798761600123 * 1e6, 1e30, 0.1234567890123456], text: "1234567890123456789" };
const { id, data } = await onced.createResource(exact);
assert.deepEqual([data, (await onced.getResource(id)).data], [exact, exact]);
const exactKey = fresh();
for (const work of [() => exact, assert.fail]) assert.deepEqual(await onced.once(exactKey, work), exact);
BigInt.prototype.toJSON = function () { return String(this); }; // as many programs do
assert.deepEqual((await onced.createResource([5n, 1234567890123456789n])).data, [5, 1234567890123456789n]);
const neighbours = Array.from({ length: 1000 }, (_, i) => 1234567890123456789n + BigInt(i));
assert.deepEqual((await onced.createResource(neighbours)).data.map((id) => BigInt(String(id))), neighbours);

// A timeout has the same cause as with an AbortSignal.
const mute = createServer((socket) => socket.unref()).listen(0, "127.0.0.1");
await once(mute, "listening");
const { name, cause } = await new Onced({ nodes: [`127.0.0.1:${mute.address().port}`], timeout: "1ms" }).getResource("a").catch((error) => error);
assert.deepEqual([name, cause.name, cause.code, cause.cause.name], ["Unavailable", "AbortError", "ABORT_ERR", "TimeoutError"]);
mute.close();
console.log("ok");
