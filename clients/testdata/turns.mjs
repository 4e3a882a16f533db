// Tests a client with one slot for each kind of call. The argument is the proxy of testTurns.
import assert from "node:assert/strict";
import { Onced } from "onced";

const { limits } = await import(new URL("slots.js", import.meta.resolve("onced")));
Object.assign(limits, { slotsPerLane: 1, mostInFlight: 1 });
const onced = new Onced({ nodes: [process.argv[2]] });

const [numbers, ended] = [[...Array(8).keys()], []];
await Promise.all(numbers.map((n) => onced.deleteResource(`turn-${n}`).then(() => ended.push(n))));
assert.deepEqual(ended, numbers);

assert.deepEqual(await Promise.all(numbers.map((n) => onced.once(`node-outer-${n}`, () => onced.once(`node-inner-${n}`, () => n)))), numbers);

let lost;
await onced.once("node-overtaken", ({ signal }) => ((lost = signal), onced.deleteResource("await-renewal")), { lease: "6s" });
assert.notEqual(lost.reason?.code, "stale-fence");
