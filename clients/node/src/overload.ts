// An overloaded node refuses new keys, with a Retry-After of 2 s or more. A refusal costs it almost half as much
// as a create, so a call that went round the nodes would keep them overloaded. A refused call therefore moves on
// at once only to a node that may have capacity. Before it asks any other node, it waits for Retry-After:
//
//     0 s   n1 refuses call A for 5 s. A moves on to n2, which stores it
//     1 s   n2 refuses call B for 8 s. B moves on to n3, which refuses it for 4 s
//     2 s   n1 refuses call C for 6 s. n2 and n3 have refused lately, so C waits
//     5 s   B asks n1. All three have refused B, so it now makes one try per Retry-After
//
// Only a call's own refusal holds it back. So renewals, completions and replays, which nodes do not refuse, never wait.

/** The time that a try needs before the call's timeout. One that is cut off can block its key. */
const tryTime = 1_000;
const shortestPause = 1_000;

/** What `Route` needs to know about a node. */
interface Target {
  /** When the Retry-After of its refusals ends. */
  overloadedUntil: number;
  /** Whether it has been silent lately, as an overloaded node may be too. */
  isOut(): boolean;
}

/** The way of one call through the nodes. */
export class Route<Node extends Target> {
  readonly #notBefore = new Map<Node, number>();
  readonly #refusedBy = new Set<Node>();
  #waited = false;

  /** `order` begins with the node to ask. */
  constructor(private order: Node[]) {}

  get node(): Node {
    return this.order[0];
  }

  /** When `node` may be asked. */
  get notBefore(): number {
    return this.#notBefore.get(this.node) ?? 0;
  }

  get wasRefused(): boolean {
    return this.#refusedBy.size > 0;
  }

  /** Moves on to the next node. This one is not asked again before `until`. */
  moveOn(until: number): void {
    this.#notBefore.set(this.node, until);
    this.order.push(this.order.shift()!);
  }

  /** Moves on after a refusal for `retryAfter` ms: to the nodes that may have capacity, and only later to the others. */
  yield(retryAfter: number, now: number, end: number): void {
    const until = now + this.#pause(retryAfter, end - now - tryTime);
    this.node.overloadedUntil = Math.max(this.node.overloadedUntil, now + retryAfter);
    this.#refusedBy.add(this.node);
    this.moveOn(until);
    const held = this.order.filter((node) => this.#refusedBy.has(node) || now < node.overloadedUntil || node.isOut());
    for (const node of held) this.#notBefore.set(node, until);
    this.#waited ||= held.length === this.order.length;
    this.order = [...this.order.filter((node) => !held.includes(node)), ...held];
  }

  /**
   * If Retry-After is longer than the time `left`, a call that has not waited yet still gets one retry, as the overload may
   * be a short burst. With a timeout of 10 s and a Retry-After of 12 s, that comes after 4.5 to 9 s. Otherwise the call ends.
   */
  #pause(retryAfter: number, left: number): number {
    if (retryAfter <= left) return retryAfter;
    return this.#waited || left / 2 < shortestPause ? Infinity : (left / 2) * (1 + Math.random());
  }
}
