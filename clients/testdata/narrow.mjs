// The worker, with 2 slots for each kind of call, and room for 3 calls if some are overdue.
const { limits } = await import(new URL("slots.js", import.meta.resolve("onced")));
Object.assign(limits, { slotsPerLane: 2, mostInFlight: 3 });
await import("./worker.mjs");
