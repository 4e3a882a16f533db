import * as http from "node:http";
import * as https from "node:https";
import type { SecureContext } from "node:tls";
import { urlToHttpOptions } from "node:url";
import { Batches } from "./batch.js";
import { meansOverload } from "./errors.js";
import { probeTimeout, Pulse } from "./hang.js";
import { Host } from "./hosts.js";

/** How long a node that gives no response is asked last, at most. */
const longestOutage = 300_000;
/** How many idle connections to a node stay open. */
const maxFreeSockets = 64;

/** The response to a request, or to one line of a batch. */
export interface Reply {
  status: number;
  headers: http.IncomingHttpHeaders;
  text: string;
}

/** A try in flight. `destroy` gives it up, and rejects `reply`. */
export interface Try {
  reply: Promise<Reply>;
  destroy(reason: Error): void;
}

/**
 * A node of the cluster. After it gave no response, calls ask it last for a while: its outage.
 *
 * For example, a node freezes, and one call waits 0.7 s for it in vain. For ten times as long, 7 s,
 * the other calls ask it last. Then one call tries it again. If it is still silent, the outage is
 * 14 s, then 28 s, and so on, up to 5 minutes. A response ends the outage, and so does a restart.
 *
 * A node that is cut off from its peers says so in its responses, and gives up on a write after 1 s.
 * It counts as silent for that long. A response from another program counts as no response.
 */
export class Node {
  /** Whether the last response said that the node is cut off. */
  cutOff = false;
  overloadedUntil = 0;
  readonly host: Host;
  readonly pulse = new Pulse((signal) => this.#probe("/livez", signal));
  readonly batches: Batches = new Batches(this);
  readonly #agent: http.Agent;
  /** The address as plain options. nock and msw would change a `URL`. */
  readonly #target: http.RequestOptions;
  #length = 0;
  #until = 0;
  /** Whether a probe has found the node down, and none has found it ready since. */
  #wasDown = false;
  #restartProbedAt = performance.now();

  constructor(
    readonly url: URL,
    secureContext?: SecureContext,
  ) {
    const { protocol, hostname, port, auth } = urlToHttpOptions(url);
    this.host = new Host(protocol === "http:");
    this.#agent = protocol === "http:" ? new http.Agent({ keepAlive: true, maxFreeSockets }) : new https.Agent({ keepAlive: true, maxFreeSockets, secureContext });
    this.#target = { protocol, hostname, port, auth, agent: this.#agent, lookup: this.host.lookup };
  }

  /** Begins a request. Pass it to `exchange`. */
  request(path: string, options: http.RequestOptions): http.ClientRequest {
    const { protocol, pathname } = this.url;
    return (protocol === "https:" ? https : http).request({ ...this.#target, ...options, path: pathname.replace(/\/$/, "") + path });
  }

  /** Sends a request. */
  exchange(request: http.ClientRequest, body?: string): Try {
    const reply = new Promise<Reply>((resolve, reject) => {
      request.on("error", reject).on("response", (response) => {
        const { statusCode: status = 0, headers } = response;
        this.reconnectIfUnavailable(request, status, headers);
        const chunks: Buffer[] = [];
        response.on("error", reject).on("data", (chunk) => chunks.push(chunk));
        response.on("end", () => resolve({ status, headers, text: Buffer.concat(chunks).toString() }));
      });
      request.end(body);
    });
    return { reply, destroy: (reason) => request.destroy(reason) };
  }

  /** Behind a TCP load balancer, only a new connection can reach another node. But handshakes would add to an overload. */
  reconnectIfUnavailable(request: http.ClientRequest, status: number, headers: http.IncomingHttpHeaders): void {
    if (status !== 503 || meansOverload(status, Number(headers["retry-after"]))) return;
    request.shouldKeepAlive = false;
    this.#closeIdle();
  }

  #closeIdle(): void {
    for (const socket of Object.values(this.#agent.freeSockets).flat()) socket?.destroy();
  }

  async #probe(path: string, signal: AbortSignal): Promise<Reply> {
    return this.exchange(this.request(path, { signal }).on("socket", (socket) => socket.unref())).reply; // once it has connected, a probe does not keep the process running
  }

  /**
   * During an outage, this probes /readyz in the background, at most every 2 s:
   *
   *       0 s   the connection is refused or broken: the node is down
   *     180 s   503: it has started, and is loading its keys, so reads would wait
   *     186 s   200: the outage ends
   *
   * A node that was never seen down keeps its outage, since it may be ready and still let calls hang.
   */
  watchForRestart(): void {
    if (!this.isOut() || performance.now() - this.#restartProbedAt < probeTimeout) return;
    this.#restartProbedAt = performance.now();
    const timeout = AbortSignal.timeout(probeTimeout);
    this.#probe("/readyz", timeout).then(
      ({ status }) => {
        this.#wasDown ||= status === 502; // a proxy's connection was refused
        if (status >= 500 || !this.#wasDown) return; // a proxy that hides /readyz sends a 4xx
        this.#length = this.#until = 0;
        this.#wasDown = false;
      },
      () => (this.#wasDown ||= !timeout.aborted),
    );
  }

  isOut(): boolean {
    return performance.now() < this.#until;
  }

  /**
   * Call this before each request. If the outage is over, it begins a new one, so that only this
   * call tries the node.
   */
  begin(): void {
    if (this.#length > 0 && !this.isOut()) this.#beginOutage(2 * this.#length);
  }

  responded(cutOff: boolean): void {
    this.pulse.heard();
    this.cutOff = cutOff;
    if (cutOff) this.silent(1_000);
    else this.#length = this.#until = 0;
  }

  /**
   * Call this if there was no response. `waited` is how long the request took. If several requests
   * failed at the same time, only the first one counts.
   */
  silent(waited: number): void {
    this.#closeIdle(); // its other connections may be dead too, or lead to the wrong program
    if (this.#length === 0) this.#beginOutage(10 * waited);
  }

  #beginOutage(length: number): void {
    this.#length = Math.min(length, longestOutage);
    this.#until = performance.now() + this.#length;
  }
}
