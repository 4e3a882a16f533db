// Tests a client beside other tools. The argument is a node that closes each connection.
import assert from "node:assert/strict";
import dns from "node:dns";
import { once } from "node:events";
import http from "node:http";
import { Readable } from "node:stream";
import timers from "node:timers/promises";
import { inspect } from "node:util";
import { Onced } from "onced";

const node = process.argv[2];
const onced = new Onced({ nodes: [node] });

// Like nock and msw, write the path into a URL that the caller passes.
const { request } = http;
http.request = (target, options) => request(target instanceof URL ? Object.assign(target, { pathname: options.path }) : target, options);
await onced.getResource((await onced.createResource(1)).id);

for (const body of [Readable.from("{}"), Buffer.from("{}"), new Blob(["{}"])]) await assert.rejects(onced.createResource(body), { code: "bad-request" });

// A name is removed. The clock stands still, so the name server is prompt.
const named = new Onced({ nodes: [node.replace("127.0.0.1", "n1.test")], timeout: "0s" });
let removed = false;
const sleep = timers.setTimeout;
timers.setTimeout = (delay, ...more) => sleep(delay === 250 ? 60_000 : delay, ...more); // the whole wait, also on a slow machine
const setTimer = setTimeout;
globalThis.setTimeout = (run, delay, ...more) => setTimer(run, delay === 100 ? 60_000 : delay, ...more); // and the try, which gets 100 ms
performance.now = () => 0;
dns.promises.lookup = async (name) => {
  if (!removed) return [{ address: "127.0.0.1", family: 4 }];
  await sleep(30); // the name server asks another one
  throw Object.assign(new Error(`no such host: ${name}`), { code: "ENOTFOUND" });
};
const tryOnce = () => named.createResource(1).then(() => "created", String);
await tryOnce();
removed = true;
assert.match(await tryOnce(), /no such host/);

// No error or warning shows the password of an address, not even in its cause.
for (const address of ["http://shop:sesame@n1:8001", "shop:sesame@n1", "http://shop:x/sesame@n1", "ftp://:sesame@n1", new URL("http://shop:sesame@n1")]) {
  assert.throws(() => new Onced({ nodes: [address] }), (error) => error.code === "bad-request" && !inspect(error).includes("sesame"));
}
const warned = once(process, "warning");
new Onced({ nodes: [":sesame@n1"] }); // a password without a user is ignored
assert.match((await warned)[0].message, /^nodes: "xxxxx@n1" has no port/);
