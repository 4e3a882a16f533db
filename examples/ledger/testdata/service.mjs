// The service for Node that helpers_test.go describes. Its argument is one of nodeStacks.
import assert from "node:assert";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { drizzleAdapter, knexAdapter, Ledger } from "onced";
import pg from "pg";

async function charge(operation, input) {
  const response = await fetch(process.env.PROCESSOR_URL, { method: "POST", headers: { "Idempotency-Key": operation }, body: JSON.stringify(input) });
  const plan = await response.json();
  if (plan.throw === "charge") throw new Error("as planned");
  return plan;
}

const book = (kind) => async (tx, input, plan = input) => {
  await tx[execute](`INSERT INTO booked VALUES ('${kind}'); ${plan.sql ?? ""}`);
  if (plan.throw === "error") throw new Error("as planned");
  if (plan.throw === "other") return [201, "this is how Python answers"];
  return { status: plan.status, body: plan.hex ? Buffer.from(plan.hex, "hex") : plan.body, headers: plan.headers };
};

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 1 });
pool.on("error", console.error);
const stacks = {
  node: async () => [pool, "query"],
  knex: async () => [knexAdapter((await import("knex")).default({ client: "pg", connection: process.env.DATABASE_URL, pool: { min: 0, max: 1 } })), "raw"],
  drizzle: async () => [drizzleAdapter((await import("drizzle-orm/node-postgres")).drizzle({ client: pool })), "execute"],
};
const [database, execute] = await stacks[process.argv[2]]();
const ledger = new Ledger(database, { charge, book: book("default"), repeatFor: "23h" })
  .add("refund", { charge, book: book("refund"), repeatFor: "23h" })
  .add("unrepeated", { charge, book: book("unrepeated") })
  .add("transfer", { book: book("transfer") });

assert.throws(() => ledger.add("refund", { book }), /already/);
assert.throws(() => ledger.add("a", { charge }), /needs the function book/);
assert.throws(() => ledger.add("a", { book, repeatFor: "23h" }), /no charge to repeat/);
assert.throws(() => ledger.add("a", { charge, book, repeatFor: "23" }), /not a duration/);
assert.throws(() => ledger.add("a", { charge, book, repeat_for: "23h" }), /unknown option repeat_for/);
await assert.rejects(ledger.run({}, {}, "a"), /no work named a/);
await assert.rejects(ledger.run({}, { at: new Date() }), /Date/);

createServer(async (req, res) => {
  const kind = req.url.slice(1);
  // Questions get their headers as fetch has them, and requests as Node has them.
  const answer = kind === "outcome" ? ledger.outcome(new Headers(req.headers)) : ledger.run(req.headers, JSON.parse(await text(req)), kind);
  const { status, headers, body } = await answer;
  res.writeHead(status, headers).end(body);
}).listen(Number(process.env.PORT), "127.0.0.1");
