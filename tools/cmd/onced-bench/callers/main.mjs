// The Node.js program that `onced-bench libraries` measures. main.go explains it.
import { strictEqual } from "node:assert";
import { createRequire } from "node:module";

const { Onced } = createRequire(import.meta.url)("onced"); // unlike import, require heeds NODE_PATH
const job = JSON.parse(process.argv[2]);
const onced = new Onced({ nodes: job.nodes, caFile: job.ca, token: job.token });

async function createFor(seconds) {
  const end = performance.now() + seconds * 1000;
  let calls = 0;
  async function caller() {
    for (; performance.now() < end; calls++) strictEqual((await onced.createResource({ note: job.note })).data.note, job.note);
  }
  await Promise.all(Array.from({ length: job.callers }, caller));
  return calls;
}

await createFor(job.warmup);
const began = performance.now();
const cpu = process.cpuUsage();
const calls = await createFor(job.duration);
const { user, system } = process.cpuUsage(cpu);
console.log(`${calls} ${(performance.now() - began) / 1000} ${(user + system) / 1e6}`);
