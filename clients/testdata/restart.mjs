// Makes one call a second, by a fake clock, while one of two nodes is partitioned, down, loading and ready.
import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { Onced } from "onced";

let now = 0;
performance.now = () => now;

const [request, closed] = [http.request, []];
http.request = (options) => {
  const sent = request(options);
  closed.push(new Promise((resolve) => sent.on("close", () => setImmediate(resolve))));
  return sent;
};

let [state, reached] = ["", 0];
const node = http.createServer(({ url }, response) => {
  if (state === "down behind a proxy") return response.writeHead(502).end();
  if (url === "/readyz") return response.writeHead(state === "loading" ? 503 : 200).end();
  reached++;
  response.writeHead(204, state === "partitioned" ? { "Onced-Cut-Off": "true" } : {}).end();
});
const other = http.createServer((_, response) => response.writeHead(204).end());
const listen = (server, port) => once(server.listen(port, "127.0.0.1"), "listening");
const port = Number(process.argv[2]);
await Promise.all([listen(node, port), listen(other, 0)]);
const client = new Onced({ nodes: [`127.0.0.1:${port}`, `127.0.0.1:${other.address().port}`] });

async function callsWhile(newState, seconds) {
  [state, reached] = [newState, 0];
  for (const end = now + seconds * 1_000; now < end; now += 1_000) {
    await client.deleteResource("r");
    await Promise.all(closed.splice(0));
  }
  return reached;
}

assert.equal(await callsWhile("partitioned", 100), 4); // after 0, 10, 30 and 70 s
node.close().closeAllConnections();
await callsWhile("down", 100);
await listen(node, port);
assert.equal(await callsWhile("loading", 30), 0);
assert.notEqual(await callsWhile("ready", 10), 0);
assert.equal(await callsWhile("partitioned", 100), 4);
await callsWhile("down behind a proxy", 100);
assert.notEqual(await callsWhile("ready", 10), 0);
process.exit();
