// Tells a node that hangs from one that is slow. A short timeout cannot do that: on a slow cluster it
// would send every request twice.
//
// A call may take long, but a running node responds to GET /livez at once. So a node hangs if another
// node, which is probed later, responds sooner:
//
//     0 ms   a call goes to n1
//   200 ms   nothing has come from n1: probe it
//   600 ms   still nothing: probe n2 and n3
//   650 ms   n2 has responded, so n1 hangs, and all its calls fail over
//
// If the network or this process is slow, all probes are slow alike. Then n1 responds first, and
// keeps its calls.
//
// A follower always has a request waiting, so it would probe five times a second. It probes only a node
// that has been silent for 2 s.

const probeAfter = 200;
export const followerProbeAfter = 2_000;
const headStart = 400;
export const probeTimeout = 2_000;
/** How often a waiting call looks at the probes. */
const lookEvery = 50;
/** A try with less time than this is not worth watching. */
export const shortestWatch = probeAfter + headStart;

/** The signs of life of a node. All calls share its probes. */
export class Pulse {
  #heardAt = -Infinity;
  #probing = false;
  /** When the last probe began, and the last one that got a response. */
  #probedAt = -Infinity;
  #respondedTo = -Infinity;

  /** `livez` resolves when the node responds to a probe, with any status. */
  constructor(private readonly livez: (signal: AbortSignal) => Promise<unknown>) {}

  /** Call this for each response of the node. */
  heard(): void {
    this.#heardAt = performance.now();
  }

  /** Calls `giveUp` if the node hangs. It is probed once it has been silent for `silence` ms. Returns a function that ends the watch. */
  watch(others: Pulse[], giveUp: () => void, silence = probeAfter): () => void {
    const look = () => {
      const left = Math.min(silence, this.#heardAt + silence - performance.now());
      if (left > 0) timer = setTimeout(look, Math.max(lookEvery, left));
      else if (this.#hangs(others)) giveUp();
      else timer = setTimeout(look, lookEvery);
    };
    let timer = setTimeout(look, probeAfter);
    return () => clearTimeout(timer);
  }

  #hangs(others: Pulse[]): boolean {
    this.#probe();
    const overdueAt = this.#probedAt + headStart;
    if (!this.#probing || performance.now() < overdueAt || this.#heardAt > this.#probedAt) return false;
    if (others.some((other) => other.#respondedTo >= overdueAt)) return true;
    for (const other of others) other.#probe();
    return false;
  }

  /** Begins a probe, unless one is in flight or has just begun. */
  #probe(): void {
    const now = performance.now();
    if (this.#probing || now - this.#probedAt < probeAfter / 2) return;
    [this.#probing, this.#probedAt] = [true, now];
    const responded = () => {
      this.#respondedTo = now;
      this.heard();
    };
    void this.livez(AbortSignal.timeout(probeTimeout))
      .then(responded, () => {}) // a refused connection is no hang: a node that shuts down finishes its calls
      .finally(() => (this.#probing = false));
  }
}
