// Adapters connect the ledger to a database library. They describe that library by its shape, so
// this package depends on none of them.

import { errorOf } from "./errors.js";
import { Guard } from "./guard.js";

/** What the ledger needs from a database library. `Tx` is the library's transaction, which `book` receives. */
export interface Adapter<Tx> {
  /**
   * Calls `run` in a new top-level transaction, and commits. If `run` or the commit fails, it rolls
   * back and rejects with that error. `tx` must refuse queries once its transaction has ended.
   */
  transaction<T>(run: (tx: Tx) => Promise<T>): Promise<T>;
  /** Runs one statement in `tx`, and returns its rows as objects. `$1`, `$2`, ... each occur once, in order. */
  query(tx: Tx, sql: string, values: (string | null)[]): Promise<object[]>;
  /** Returns the SQLSTATE of an error, such as `"40001"`, if it has one. The ledger follows `cause` itself. */
  sqlState(error: any): string | undefined;
  /** Set by adapters that always take a connection of their own, so no outer transaction can contain theirs. @internal */
  topLevel?: true;
}

/** A connection in a transaction: the part of a `pg` client that the ledger uses. */
export interface Transaction {
  query(text: string, values?: any[]): Promise<{ rows: any[] }>;
}

/** The part of a `pg` pool that the ledger uses. */
export interface Pool {
  connect(): Promise<Transaction & { release(destroy?: boolean): void; on(event: "error", listener: () => void): unknown; off(event: "error", listener: () => void): unknown }>;
}

/** A Knex instance or a Drizzle database. `Tx` is inferred from its `transaction` method. */
interface Orm<Tx> {
  transaction(run: (tx: Tx) => Promise<any>): Promise<unknown>;
}

/** The SQLSTATE of a statement in a transaction that an earlier error has aborted. @internal */
export const inFailedTransaction = "25P02";

/** Returns the error for a ledger whose first commit, before the charge, would not be a real one. @internal */
export function outerTransaction(remedy: string): Error {
  return errorOf("bad-request", `the ledger cannot run inside an outer transaction, where a crash would lose the record of a charge: ${remedy}`);
}

/** Returns the adapter for the first argument of `new Ledger`. @internal */
export function adapterOf(database: any): Adapter<any> {
  if (["transaction", "query", "sqlState"].every((name) => typeof database?.[name] === "function")) return database;
  if (isPool(database)) return poolAdapter(database);
  throw errorOf("bad-request", "Ledger needs a pg.Pool, knexAdapter(knex), drizzleAdapter(db), or an adapter with transaction, query and sqlState. A single client or a transaction is not enough");
}

/** A single client of `pg` has `connect` too, but only a client has `escapeLiteral`. */
function isPool(database: any): database is Pool {
  return typeof database?.connect === "function" && !("escapeLiteral" in database);
}

/**
 * A query that `book` has not awaited may fail after the response was stored. PostgreSQL then turns
 * COMMIT into ROLLBACK without an error, and the customer would get 201 for an order that is not booked.
 */
function abortedLate(cause?: unknown): Error {
  return new Error("the booking is rolled back, because a query failed after book had returned: await every query in book", { cause });
}

function poolAdapter(pool: Pool): Adapter<Transaction> {
  return {
    async transaction(run) {
      const client = await pool.connect();
      // Without a listener, a connection that breaks would end the process. The next query throws.
      const ignore = () => {};
      client.on("error", ignore);
      let broken = false;
      try {
        await client.query("BEGIN");
        const guard = new Guard();
        const result = await guard.during(() => run(guard.wrap(client)));
        const commit: { rows: unknown; command?: string } = await client.query("COMMIT");
        if (commit.command === "ROLLBACK") throw abortedLate();
        return result;
      } catch (error) {
        await client.query("ROLLBACK").catch(() => (broken = true));
        throw error;
      } finally {
        client.off("error", ignore);
        client.release(broken);
      }
    },
    query: async (tx, sql, values) => (await tx.query(sql, values)).rows,
    sqlState: (error) => error.code,
    topLevel: true,
  };
}

/** Runs the ledger on a Knex instance with `client: "pg"`. `book` receives a `Knex.Transaction`. */
export function knexAdapter<Tx>(knex: Orm<Tx>): Adapter<Tx>;
export function knexAdapter(knex: any): Adapter<any> {
  if (knex?.isTransaction) throw outerTransaction("pass the Knex instance to knexAdapter, not a transaction");
  if (knex?.client?.dialect !== "postgresql") throw errorOf("bad-request", 'knexAdapter needs a Knex instance with client: "pg"');
  return {
    transaction(run) {
      const guarded = async (tx: any) => {
        const guard = new Guard();
        // Knex emits "query" before it sends a statement. Its own COMMIT and ROLLBACK have no method.
        // They must get through, and after them Knex refuses further queries itself.
        tx.on("query", ({ method, sql }: { method?: string; sql: string }) => method !== undefined && guard.check(sql));
        const result = await guard.during(() => run(tx));
        // Knex hides the result of its COMMIT. This query has no method either, and waits for all earlier ones.
        await tx.client.query(await tx.client.acquireConnection(), "SELECT 1").catch((error: any) => {
          throw error.code === inFailedTransaction ? abortedLate(error) : error;
        });
        return result;
      };
      return knex.transaction(guarded, { doNotRejectOnRollback: false }); // by default, tx.rollback() looks like success
    },
    query: async (tx, sql, values) => (await tx.raw(sql.replace(/\$\d+/g, "?"), values)).rows,
    sqlState: (error) => error.code,
    topLevel: true,
  };
}

/** Runs the ledger on a database from `drizzle-orm/node-postgres` with a pool. `book` receives Drizzle's transaction. */
export function drizzleAdapter<Tx>(db: Orm<Tx>): Adapter<Tx>;
export function drizzleAdapter(db: any): Adapter<any> {
  if (typeof db?.rollback === "function") throw outerTransaction("pass the database to drizzleAdapter, not a transaction");
  if (!isPool(db?.session?.client)) throw errorOf("bad-request", "drizzleAdapter needs a database from drizzle-orm/node-postgres with a pg.Pool, such as drizzle({ client: pool })");
  // db.transaction() ends the process if its connection breaks, and its tx keeps working after the
  // commit. So the pool's adapter holds the connection, and sends BEGIN and COMMIT in place of Drizzle.
  const pool = poolAdapter(db.session.client);
  const clients = new WeakMap<object, Transaction>();
  return {
    ...pool,
    transaction: (run) =>
      pool.transaction((client) => {
        let running = false;
        const query = async (statement: any, values: any[]) => (!running && /^(begin|commit|rollback)$/.test(statement.text) ? undefined : client.query(statement, values));
        const session = Object.create(db.session, { client: { value: { query } } });
        return session.transaction((tx: object) => {
          clients.set(tx, client);
          running = true;
          return run(tx).finally(() => (running = false));
        });
      }),
    query: (tx, sql, values) => pool.query(clients.get(tx)!, sql, values),
  };
}
