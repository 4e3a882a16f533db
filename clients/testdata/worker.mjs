// Makes calls through the client. It reads a step as a line of JSON, and reports events in the same
// way.
import { createInterface } from "node:readline";
import { NothingDone, Onced } from "onced";

const { asyncio, ...config } = JSON.parse(process.argv[2]);
const onced = new Onced(config);
const withBigints = (_name, value) => (typeof value === "bigint" ? JSON.rawJSON(String(value)) : value); // a list may have those of other tests
const say = (event) => console.log(JSON.stringify(event, withBigints));
const misfits = { time: new Date(), "not a number": { sum: NaN }, set: [new Set()] };
const awaited = new Map();

/** Makes a call on resources. The name of a misfit stands for it. */
async function ask(id, { method, args }, options) {
  if (method === "follow") return follow(id, options, ...args);
  if (method === "findResource") return onced.findResource(...args);
  if (method !== "resources") return onced[method](...args.map((arg) => misfits[arg] ?? arg), options);
  const resources = [];
  for await (const resource of onced.resources(options)) resources.push(resource);
  return { resources };
}

/** Reports each resource, until the one with the id `last`, or until the test stops the call. */
async function follow(id, options, last) {
  const stop = new AbortController();
  awaited.set(id, () => stop.abort());
  try {
    for await (const resource of onced.resources({ ...options, follow: true, signal: stop.signal })) {
      say({ id, event: "got", value: resource });
      if (resource.id === last) break;
    }
  } catch (error) {
    if (error !== stop.signal.reason) throw error;
  }
}

function begin({ id, key, options: { settle, anotherClient, ...options }, then }) {
  const client = anotherClient ? new Onced(config) : onced;
  const work = async ({ fence, attempt, signal, sameAs }) => {
    signal.onabort = () => say({ id, event: "lost" });
    say({ id, event: "began", fence, attempt, sameAs: sameAs?.operation });
    const outcome = then ?? (await new Promise((resolve) => awaited.set(id, resolve)));
    signal.onabort = null; // after the work, a renewal may cross the completion, and be refused
    if (outcome.nothingDone) throw new NothingDone("nothing done");
    if (outcome.fail) throw new Error("it broke");
    return outcome.misfit ? misfits[outcome.misfit] : outcome.value;
  };
  if (settle) {
    options.settle = async ({ attempt }) => {
      const answer = settle;
      settle = "done"; // the next time
      if (answer === "overtaken") {
        await new Onced(config).once(key, work, { settle: () => "settled first" });
        return "settled second";
      }
      if (answer === "later") throw new Error("not known yet");
      if (answer === "nothing done") throw new NothingDone("nothing done");
      return answer === "done" ? { settled: attempt } : undefined;
    };
  }
  (then?.method ? ask(id, then, options) : then?.cancel ? client.cancel(key, options) : client.once(key, work, options)).then(
    (value) => say({ id, event: "returned", value: value ?? null }),
    ({ message, cause, ...error }) => say({ ...error, id, event: "threw", message, cause: cause?.message }),
  );
}

for await (const line of createInterface({ input: process.stdin })) {
  const step = JSON.parse(line);
  if (step.key === undefined) awaited.get(step.id)(step.then);
  else begin(step);
}
