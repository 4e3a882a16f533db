// Tests the queue on a virtual clock, with one slot in each lane.
import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";

const { limits, Slots } = await import(new URL("slots.js", import.meta.resolve("onced")));
const [timers, nodeTiming] = [new Set(), { idleTime: 0 }];
let now = 0;
Object.defineProperties(performance, { now: { value: () => now }, nodeTiming: { value: nodeTiming } });
globalThis.clearTimeout = (timer) => timers.delete(timer);
globalThis.setTimeout = (run, delay) => {
  const timer = { run, at: now + delay, unref() {} };
  timers.add(timer);
  return timer;
};

/** Runs one turn of the event loop. */
async function turn(length, idle) {
  now += length;
  nodeTiming.idleTime += idle;
  for (const timer of timers) if (timer.at <= now && timers.delete(timer)) timer.run();
  await setImmediate();
}

function newSlots(mostInFlight) {
  Object.assign(limits, { slotsPerLane: 1, mostInFlight });
  return new Slots();
}

/** Says what becomes of a call behind one that gets no response. */
async function secondCall({ mostInFlight = 2, kind = "resource", timeout = 30_000, length = 10, idle = length }) {
  const [slots, began] = [newSlots(mostInFlight), now];
  let result;
  await slots.take(kind, timeout);
  void slots.take(kind, timeout).then((slot) => (result = `${slot ? "sent" : "not sent"} after ${now - began}`));
  for (let turns = 0; turns < 1_000 && !result; turns++) await turn(length, idle);
  return result;
}

assert.equal(await secondCall({}), "sent after 50");
assert.equal(await secondCall({ idle: 5 }), "sent after 100");
assert.equal(await secondCall({ idle: 0 }), "sent after 250");
assert.equal(await secondCall({ idle: 0, length: 500 }), "sent after 3500"); // as with many handshakes

for (const kind of ["resource", "claim"]) {
  assert.equal(await secondCall({ mostInFlight: 1, kind, timeout: 3_000 }), "not sent after 2000");
  assert.equal(await secondCall({ mostInFlight: 1, kind, timeout: 1_000 }), "not sent after 500");
}
for (const kind of ["renewal", "outcome"]) assert.equal(await secondCall({ mostInFlight: 1, kind, timeout: 1_000 }), "not sent after 1000");

{
  const slots = newSlots(1);
  const [first, second] = [await slots.take("claim", 1_000), slots.take("claim", 1_000)];
  now += 900;
  first.free();
  assert.equal(await second, undefined, "a call was sent because its timer was late");
}

{
  const [slots, sent] = [newSlots(3), []];
  const take = (kind) => slots.take(kind, 30_000).then((slot) => (sent.push(kind), slot));
  const [first] = await Promise.all([take("claim"), take("outcome")]);
  await turn(100, 100);
  await take("claim");
  await turn(100, 100);
  ["claim", "outcome"].forEach(take);
  first.free();
  await turn(10, 10);
  assert.deepEqual(sent.slice(3), ["outcome"], "an outcome gets room before a claim");
}

// 50 calls of 30 ms need 1.5 s, and have 2 s. Claims are sent only in the first second.
for (const [kind, want] of [["resource", 50], ["claim", 34]]) {
  const [slots, sent] = [newSlots(1), []];
  for (let n = 0; n < 50; n++) void slots.take(kind, 2_000).then((slot) => slot && sent.push(setTimeout(slot.free, 30)));
  await setImmediate();
  for (let n = 0; n < 200; n++) await turn(10, 10);
  assert.equal(sent.length, want, kind);
}

// Four bodies of 600 kB are a backlog, unless a fast one has just ended.
for (const [took, pause, want] of [[3_000, 0, 4], [200, 0, 5], [200, 1_000, 4]]) {
  const [slots, sent] = [newSlots(20), []];
  const earlier = await slots.take("outcome", 30_000, 600_000);
  await turn(took, took);
  earlier.free();
  await turn(pause, pause);
  for (let n = 0; n < 9; n++) void slots.take("outcome", 900, 600_000).then((slot) => slot && sent.push(slot));
  for (let n = 0; n < 100; n++) await turn(10, 10);
  assert.equal(sent.length, want, `${pause} ms after a call of ${took} ms`);
}
