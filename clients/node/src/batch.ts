// Sends creates that overlap in one request, POST /create/batch. A batch is only another way to make one
// try at one node: each call keeps its own timeout, hang check, error and retries.
//
// No timer gathers creates. They queue only while two young batches are in flight:
//
//     0 ms   creates A and B begin in one turn of the event loop, and leave together
//     1 ms   C leaves in a second batch
//     2 ms   D and E queue
//     5 ms   the first batch ends, and D and E leave. If both batches hung, they would leave at 20 ms

import { once } from "node:events";
import type { ClientRequest, IncomingHttpHeaders, IncomingMessage, OutgoingHttpHeaders } from "node:http";
import { text as readText } from "node:stream/consumers";
import type { Node, Reply, Try } from "./node.js";

/** The limits of one batch, and of all the batches for a node. */
export const [batchLines, batchBytes] = [256, 256 << 10];
const [nodeLines, nodeBytes, nodeBatches] = [1_024, 512 << 10, 64];
/** A larger create would delay its neighbours. */
const largestLine = 32 << 10;
const youngFor = 20;
/** How long a node that has refused a batch gets none. */
const refusalPause = 30_000;
/** How long a response may stay open after its last line. */
const linger = 1_000;
/** Fake timers that a program's test installs later must not hold its creates back. */
const { setImmediate } = globalThis;

/** Rejects the tries of a batch that was refused as a whole. Their creates must be sent singly. */
export const refused = new Error("the batch was refused");

interface Line {
  body: string;
  size: number;
  headers: OutgoingHttpHeaders;
  /** Only the first call counts. */
  end(outcome: Reply | Error): void;
  /** Set once it is sent. */
  onEnd?(outcome: Reply | Error): void;
}

/** Returns the first lines that fit into one batch, and at least one. */
export function firstBatch<T extends { size: number }>(lines: Iterable<T>): T[] {
  const batch: T[] = [];
  let bytes = 0;
  for (const line of lines) {
    bytes += line.size + 1;
    if (batch.length === batchLines || (batch.length > 0 && bytes > batchBytes)) break;
    batch.push(line);
  }
  return batch;
}

/** The creates that are queued for a node, or in flight in batches. */
export class Batches {
  /** Whether the node has sent the header Onced-Batch. */
  offered = false;
  #pausedUntil = 0;
  readonly #queue = new Set<Line>();
  /** Oldest first. */
  readonly #inFlight = new Set<{ sentAt: number }>();
  #lines = 0;
  #bytes = 0;
  #flushing = false;
  #timer?: NodeJS.Timeout;

  /** `refuses` tells the statuses that refuse a batch as a whole from those that are the response to each create. */
  constructor(
    private readonly node: Node,
    private readonly refuses = (status: number): boolean => status < 500 && status !== 425 && status !== 429,
  ) {}

  accepts(size: number): boolean {
    return this.offered && size <= largestLine && this.#lines < nodeLines && this.#bytes + size <= nodeBytes && performance.now() >= this.#pausedUntil;
  }

  /** Queues a create. `body` is from `JSON.stringify`, so it has no line break. */
  add(body: string, size: number, headers: OutgoingHttpHeaders): Try {
    const { promise, resolve, reject } = Promise.withResolvers<Reply>();
    let ended = false;
    const end = (outcome: Reply | Error) => {
      if (ended) return;
      ended = true;
      this.#lines--;
      this.#bytes -= size;
      if (line.onEnd) line.onEnd(outcome);
      else this.#queue.delete(line);
      if ("text" in outcome) resolve(outcome);
      else reject(outcome);
    };
    const line: Line = { body, size, headers, end, onEnd: undefined };
    this.#lines++;
    this.#bytes += size;
    this.#queue.add(line);
    this.#flushSoon();
    return { reply: promise, destroy: end };
  }

  #flushSoon(): void {
    if (this.#flushing) return;
    this.#flushing = true;
    setImmediate(() => {
      this.#flushing = false;
      this.#flush();
    });
  }

  #flush(): void {
    clearTimeout(this.#timer);
    while (this.#queue.size > 0 && this.#inFlight.size < nodeBatches) {
      const wait = ([...this.#inFlight].at(-2)?.sentAt ?? -Infinity) + youngFor - performance.now();
      if (wait > 0) {
        this.#timer = setTimeout(() => this.#flush(), Math.ceil(wait)).unref();
        return;
      }
      const lines = firstBatch(this.#queue).filter((line, _, [first]) => line.headers.Authorization === first.headers.Authorization);
      for (const line of lines) this.#queue.delete(line);
      void this.#send(lines);
    }
  }

  /** Sends a batch, and ends each of its lines. It aborts the request once no call waits for it. */
  async #send(lines: Line[]): Promise<void> {
    const batch = { sentAt: performance.now() };
    let request: ClientRequest | undefined;
    let abort: NodeJS.Timeout | undefined;
    let [open, givenUp] = [lines.length, false];
    const onEnd = (outcome: Reply | Error) => {
      givenUp ||= !("text" in outcome);
      if (--open === 0) abort = setTimeout(() => request?.destroy(), givenUp ? 0 : linger);
    };
    for (const line of lines) line.onEnd = onEnd;
    this.#inFlight.add(batch);
    try {
      request = this.node.request("/create/batch", { method: "POST", headers: { ...lines[0].headers, "Content-Type": "application/jsonl" } });
      request.on("error", () => {}).end(lines.map((line) => `${line.body}\n`).join("")); // a later error also ends the response
      const [response] = await once(request, "response");
      await this.#read(request, response, lines);
      if (open > 0) throw new Error("the response to a batch has no line for this create");
    } catch (error) {
      for (const line of lines) line.end(error as Error);
    }
    clearTimeout(abort);
    this.#inFlight.delete(batch);
    if (this.#queue.size > 0) this.#flushSoon();
  }

  async #read(request: ClientRequest, response: IncomingMessage, lines: Line[]): Promise<void> {
    const { statusCode: status = 0, headers } = response;
    if (status !== 200 || !headers["content-type"]?.startsWith("application/jsonl")) {
      this.node.reconnectIfUnavailable(request, status, headers);
      const whole = { status, headers, text: await readText(response) };
      if (this.refuses(status)) return this.#noteRefusal(status, lines);
      return lines.forEach((line) => line.end(whole));
    }
    let rest = "";
    for await (const chunk of response.setEncoding("utf8")) {
      const results = (rest + chunk).split("\n");
      rest = results.pop()!;
      for (const result of results) {
        const [index, reply] = parseResult(result, "onced-cut-off" in headers);
        this.node.reconnectIfUnavailable(request, reply.status, reply.headers);
        lines[index]?.end(reply);
      }
    }
  }

  #noteRefusal(status: number, lines: Line[]): void {
    this.offered = false;
    if (status !== 401) this.#pausedUntil = performance.now() + refusalPause; // a new token mends a 401
    for (const line of [...lines, ...this.#queue]) line.end(refused);
  }
}

/** Returns the index in a line of a batch's response, and the response that POST /create would have sent. */
function parseResult(result: string, cutOff: boolean): [number, Reply] {
  const { index, status, replayed, expires_at, retry_after, cut_off, body } = JSON.parse(result);
  if (typeof index !== "number" || typeof status !== "number" || typeof body !== "string") throw new Error("the response to a batch has a line that is no result");
  const headers: IncomingHttpHeaders = {};
  if (replayed) headers["idempotent-replayed"] = "true";
  if (expires_at) headers["onced-expires-at"] = expires_at;
  if (retry_after) headers["retry-after"] = String(retry_after);
  if (cut_off || cutOff) headers["onced-cut-off"] = "true";
  return [index, { status, headers, text: body }];
}
