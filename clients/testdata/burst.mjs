// Starts thousands of calls at once. The arguments are "healthy" or "no-quorum", and the nodes.
import assert from "node:assert/strict";
import { closeSync, openSync } from "node:fs";
import { Onced, Unavailable } from "onced";

const [state, ...nodes] = process.argv.slice(2);
setInterval(() => closeSync(openSync("/dev/null")), 10).unref(); // throws if the client has used up the files

async function burst(name, length, call) {
  const began = performance.now();
  const results = await Promise.all(Array.from({ length }, (_, n) => call(n)));
  console.log(`${length} ${name}: ${((performance.now() - began) / 1_000).toFixed(1)} s`);
  return results;
}

if (state === "healthy") {
  const onced = new Onced({ nodes });
  const longJobs = [];
  const finishers = await burst("long jobs begin", 500, (n) => new Promise((begun) => {
    longJobs.push(onced.once(`node-long-${n}`, ({ signal }) => new Promise(begun).then(() => signal.aborted), { lease: "15s" }));
  }));
  const created = await burst("creates", 10_000, (n) => onced.createResource(n));
  await burst("gets", 10_000, async (n) => assert.equal((await onced.getResource(created[n].id)).data, n));
  await burst("short jobs", 2_000, async (n) => assert.equal(await onced.once(`node-short-${n}`, () => n), n));
  for (const finish of finishers) finish();
  assert.equal((await Promise.all(longJobs)).filter(Boolean).length, 0, "leases were lost");
} else {
  const onced = new Onced({ nodes, timeout: "3s" });
  const began = performance.now();
  await burst("calls with a timeout of 3 s", 2_000, (n) => assert.rejects(n % 2 ? onced.createResource(n) : onced.once(`node-never-${n}`, () => n), Unavailable));
  assert.ok(performance.now() - began < 9_000, "the queue has prolonged the timeout");
  process.exit(); // without 30 s of tries to release the claims that were sent
}
