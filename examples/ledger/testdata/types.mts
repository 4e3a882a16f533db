// tsc must infer the type of tx from the first argument of Ledger. Were it any, the expected errors would be missing.
import { drizzle } from "drizzle-orm/node-postgres";
import { integer, pgTable } from "drizzle-orm/pg-core";
import knex, { type Knex } from "knex";
import { drizzleAdapter, knexAdapter, Ledger, type Work } from "onced";
import pg from "pg";

const pool = new pg.Pool();
const bookings = pgTable("bookings", { amount: integer() });

new Ledger(knexAdapter(knex({ client: "pg" })), {
  async book(tx) {
    const typed: Knex.Transaction = tx;
    // @ts-expect-error
    tx.execute;
    return { status: 201, body: await typed("bookings") };
  },
});

new Ledger(drizzleAdapter(drizzle({ client: pool, schema: { bookings } }))).add("charge", {
  async book(tx) {
    // @ts-expect-error
    await tx.insert(bookings).values({ amount: "4200" });
    return { status: 201, body: await tx.query.bookings.findFirst() };
  },
});

new Ledger(pool).add("charge", {
  async book(tx) {
    // @ts-expect-error
    tx.raw;
    return { status: 201, body: (await tx.query("SELECT 1")).rows };
  },
});

// A program may name the types.
const work: Work<{ amount: number }, string> = { charge: () => "ch_1", book: (_tx: pg.PoolClient) => ({ status: 201 }) };
export const ledger: Ledger = new Ledger(pool, work).add("refund", work);
