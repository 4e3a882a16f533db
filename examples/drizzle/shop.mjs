// A shop on Drizzle that charges and books each order once, even if it is killed. examples/README.md says how to run it.
//
// The lines that exist only for crash recovery are marked "settle", after the gateway's setting.

import { eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { integer, pgTable, text } from "drizzle-orm/pg-core";
import express from "express";
import { jwtVerify, SignJWT } from "jose";
import { drizzleAdapter, isFirstCharge, Ledger } from "onced"; // settle
import pg from "pg";

const { DATABASE_URL, JWT_SECRET, PROCESSOR_ADDR = "127.0.0.1:9901", PORT = "9900" } = process.env;
if (!DATABASE_URL || !JWT_SECRET) throw new Error("set DATABASE_URL and JWT_SECRET: see examples/README.md");
const secret = Buffer.from(JWT_SECRET);

const bookings = pgTable("bookings", {
  id: integer().primaryKey().generatedAlwaysAsIdentity(),
  customer: text().notNull(),
  order: text("order_id").notNull(),
  charge: text().notNull(),
  amount: integer().notNull(),
});

const pool = new pg.Pool({ connectionString: DATABASE_URL });
pool.on("error", (error) => console.error("an idle connection broke:", error.message));
const db = drizzle({ client: pool });
const app = express();
// Only /charges itself charges, and not /charges/ or /Charges.
app.enable("strict routing");
app.enable("case sensitive routing");

/** Sets req.customer to the subject of the request's JWT. */
async function authenticate(req, res, next) {
  try {
    const token = (req.get("Authorization") ?? "").replace(/^Bearer /, "");
    req.customer = (await jwtVerify(token, secret, { algorithms: ["HS256"], requiredClaims: ["sub", "exp"] })).payload.sub;
  } catch (error) {
    return res.status(401).set("WWW-Authenticate", "Bearer").json({ error: `the token is not valid: ${error.message}` });
  }
  next();
}

/**
 * Returns the ID of the charge, or null if the payment provider refused it. Any other error is thrown,
 * since the card may have been charged. This may run again with the same operation, and the provider
 * then repeats its response.
 */
async function charge(operation, { amount, card }) { // settle
  const response = await fetch(`http://${PROCESSOR_ADDR}/charges`, {
    method: "POST",
    headers: { "Idempotency-Key": operation }, // settle
    body: JSON.stringify({ amount, card }),
    signal: AbortSignal.timeout(30_000),
  });
  if (![201, 400, 402].includes(response.status)) throw new Error(`the provider responded with ${response.status}`);
  const { id, type, error } = await response.json();
  const aboutFirstCall = isFirstCharge() || response.headers.get("Idempotent-Replayed") === "true"; // settle
  if (response.status === 400 && (!aboutFirstCall || type === "idempotency_error")) throw new Error(error); // an earlier call may have charged
  return response.ok ? id : null; // 402: the card was declined. 400: it is unknown or has expired
} // settle

/** Books the charge. tx is a Drizzle transaction, which is committed once, together with the response. */
async function book(tx, { customer, order, amount }, chargeId) { // settle
  if (chargeId === null) return { status: 402, body: { error: "the card was declined" } };
  const [booking] = await tx.insert(bookings).values({ customer, order, charge: chargeId, amount }).returning();
  return { status: 201, body: { id: chargeId, booking: booking.id } };
} // settle

const ledger = new Ledger(drizzleAdapter(db), { charge, book, repeatFor: "23h" }); // settle
const send = (res, { status, headers, body }) => res.writeHead(status, headers).end(body); // settle

app.post("/charges", authenticate, express.json(), async (req, res) => {
  // Validate the input first: book runs after the card is charged.
  const { order, amount, card } = req.body ?? {};
  const isName = (value) => typeof value === "string" && /^\P{C}{1,200}$/u.test(value);
  if (!isName(order) || !isName(card) || !Number.isInteger(amount) || amount <= 0 || amount >= 2 ** 31) {
    return res.status(422).json({ error: 'send JSON such as {"order":"7","amount":4200,"card":"tok_visa"}' });
  }
  send(res, await ledger.run(req.headers, { customer: req.customer, order, amount, card })); // settle
});

app.post("/charges/outcome", async (req, res) => send(res, await ledger.outcome(req.headers))); // settle

app.get("/bookings", authenticate, async (req, res) => {
  const columns = { order: bookings.order, charge: bookings.charge, amount: bookings.amount };
  res.json({ bookings: await db.select(columns).from(bookings).where(eq(bookings.customer, req.customer)).orderBy(bookings.id) });
});

// Identifies the caller to the gateway, so that a retry with a renewed token is still a retry.
app.get("/me", authenticate, (req, res) => res.json({ id: req.customer }));

// Stands in for your login. It asks for no password: remove it from a real shop.
app.post("/token/:name", async (req, res) => {
  const token = new SignJWT().setProtectedHeader({ alg: "HS256" }).setSubject(req.params.name).setExpirationTime("5m");
  res.type("text").send(await token.sign(secret));
});

app.listen(Number(PORT), "127.0.0.1", (error) => {
  if (error) throw error;
  console.log(`listens on 127.0.0.1:${PORT}`);
});
