// npm only warns about an older Node.js, where a call would fail after its work has run.
if (parseInt(process.versions.node) < 26) throw new Error(`onced needs Node.js 26 or newer, and this is ${process.versions.node}`);

export { type Adapter, drizzleAdapter, knexAdapter, type Transaction } from "./adapters.js";
export type { Config } from "./config.js";
export { Cancelled, Completed, DuplicateResource, InProgress, KeyReused, NotFound, NothingDone, OncedError, OutcomeUnknown, ResourceGone, ResponseNotKept, SameRequest, Unavailable } from "./errors.js";
export { type Answer, type Booked, isFirstCharge, Ledger, type Work } from "./ledger.js";
export { type Attempt, type CancelOptions, type Claim, Onced, type Options } from "./once.js";
export type { Create, Created, CreateOptions, CreateOutcome, DeleteOptions, IterateOptions, ListOptions, Resource, ResourcePage } from "./resources.js";
