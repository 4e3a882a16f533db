// What the ledger reads from a request, and how it notices a second call for one request.

import { createHash } from "node:crypto";
import { warn } from "./config.js";
import { errorOf } from "./errors.js";

/** The headers of a request, from `node:http` or from `fetch`. */
export type RequestHeaders = Record<string, string | string[] | undefined> | { get(name: string): string | null | undefined };

/** The gateway's headers Onced-Operation, Onced-Fence and Onced-Fingerprint. A missing one is "". */
export interface Attempt {
  operation: string;
  fence: string;
  fingerprint: string;
}

/** Reads the headers. It also finds them in a request, which Hono keeps in `raw`, and in a list such as `rawHeaders`. */
export function attemptOf(given: RequestHeaders): Attempt {
  if (Array.isArray(given)) {
    const list = given.flat();
    return read(Object.fromEntries(list.flatMap((name, i) => (i % 2 === 0 ? [[name, list[i + 1]]] : []))));
  }
  const request = given as { headers?: unknown; raw?: { headers?: unknown } };
  const inner = request.headers ?? request.raw?.headers;
  const attempt = read(given);
  return attempt.operation === "" && typeof inner === "object" ? read(inner as RequestHeaders) : attempt;
}

function read(headers: RequestHeaders): Attempt {
  const get = (wanted: string) =>
    String((typeof headers.get === "function" ? headers.get(wanted) : Object.entries(headers).find(([name]) => name.toLowerCase() === wanted)?.[1]) ?? "");
  return { operation: get("onced-operation"), fence: get("onced-fence"), fingerprint: get("onced-fingerprint") };
}

/** A call of `ledger.run`. */
interface Call {
  attempt: string;
  /** A hash of the kind and the input. */
  work: string;
  /** The status of the response, once there is one. */
  status?: number;
}

const byHeaders = new WeakMap<RequestHeaders, Call>();
/** The latest calls, oldest first. */
const byAttempt = new Map<string, Call>();
const remembered = 1_000;

/**
 * Records a call of `ledger.run`, or throws if its request has already had one. A request has one row,
 * so a second call would look like a retry: the customer would order two tickets, and get one.
 *
 * Equal header values do not prove a second call, since a proxy may resend a request. The same headers
 * object does, unless the call repeats one that returned 408. So does other work under one fingerprint.
 * Without such proof, the call goes on as a retry, with a warning. So does a repeat of the same work
 * without a fingerprint: that is how a unit test simulates a retry.
 */
export function noteCall(headers: RequestHeaders, { operation, fence, fingerprint }: Attempt, work: string): Call {
  const call = { attempt: `${operation} ${fence} ${fingerprint}`, work: createHash("sha256").update(work).digest("base64") };
  if (operation === "") return call; // without a gateway, each call is an operation of its own
  const own = byHeaders.get(headers);
  const earlier = byAttempt.get(call.attempt);
  const mayFollow = (first: Call) => first.status === 408 && first.work === call.work;
  const sameObject = own?.attempt === call.attempt && !mayFollow(own) && (fingerprint !== "" || own.work !== call.work);
  const otherWork = fingerprint !== "" && (earlier ?? call).work !== call.work;
  if (sameObject || otherWork) {
    throw errorOf("bad-request", `ledger.run was called twice for one request (operation ${operation}), and the second call did nothing: put all the work of a request into one input`);
  }
  if (earlier !== undefined && !mayFollow(earlier)) {
    warn(`ledger.run got the same attempt of operation ${operation} twice, and does its work only once. Either a proxy has resent the request, or your handler calls run twice with copied headers: then put all its work into one input`);
  }
  byHeaders.set(headers, call);
  byAttempt.set(call.attempt, call);
  if (byAttempt.size > remembered) byAttempt.delete(byAttempt.keys().next().value!);
  return call;
}
