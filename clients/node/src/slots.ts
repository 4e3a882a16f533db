// Limits the calls that a client has in flight, so that a burst does not use up the process's files.
//
// Each kind of call has a lane of its own, so a renewal never waits behind a create. A call keeps its
// slot through its retries. But behind one balancer address, a node that hangs would collect all slots.
// So a call that is overdue gives up its slot, unless the client has `mostInFlight` calls:
//
//      0 ms   1,000 creates begin: 64 are sent, and get no response
//    250 ms   they are overdue, and the next 64 are sent
//   1750 ms   512 are in flight, and the others wait for one to end. A renewal still has its 64 slots

/** @internal */
export const limits = { slotsPerLane: 64, mostInFlight: 512 };
const overdueAfter = 250;
/** How often a lane with a queue looks for overdue calls. */
const lookEvery = 50;
const longestTimer = 2 ** 31 - 1;

/** A "wait" is a claim that waits at a node for another call. */
export type Kind = "resource" | "claim" | "wait" | "renewal" | "outcome";

export interface Slot {
  takenAt: number;
  free(): void;
}

/** Returns the lanes of a new client. */
export function newLanes(): Record<Kind, Lane> {
  const client = { inFlight: 0 };
  return { resource: new Lane(client), claim: new Lane(client), wait: new Lane(client), renewal: new Lane(client), outcome: new Lane(client) };
}

class Lane {
  #inFlight = 0;
  /** The calls in flight that are not overdue, oldest first. */
  readonly #recent = new Set<Slot>();
  readonly #queue = new Set<(slot: Slot) => void>();
  /** Yields the head of the queue. A new iterator would pass all deleted entries again. */
  readonly #heads = this.#queue.values();
  #looking = false;

  constructor(private readonly client: { inFlight: number }) {}

  /** Returns a slot, or nothing if the call's turn has not come by the time `end`. */
  async take(end: number): Promise<Slot | undefined> {
    if (this.#queue.size === 0 && this.#hasRoom()) return this.#occupy();
    return new Promise((resolve) => {
      const leave = (slot?: Slot) => {
        clearTimeout(timer);
        this.#queue.delete(leave);
        resolve(slot);
      };
      const timer = setTimeout(leave, Math.min(Math.max(0, Math.ceil(end - performance.now())), longestTimer));
      this.#queue.add(leave);
      this.#lookLater();
    });
  }

  #hasRoom(): boolean {
    if (this.#inFlight < limits.slotsPerLane) return true;
    for (const slot of this.#recent) {
      if (performance.now() - slot.takenAt < overdueAfter) break;
      this.#recent.delete(slot);
    }
    return this.#recent.size < limits.slotsPerLane && this.client.inFlight < limits.mostInFlight;
  }

  #occupy(): Slot {
    const free = () => {
      this.#recent.delete(slot);
      this.#inFlight--;
      this.client.inFlight--;
      this.#admit();
    };
    const slot = { takenAt: performance.now(), free };
    this.#recent.add(slot);
    this.#inFlight++;
    this.client.inFlight++;
    return slot;
  }

  #admit(): void {
    while (this.#queue.size > 0 && this.#hasRoom()) this.#heads.next().value!(this.#occupy());
  }

  #lookLater(): void {
    if (this.#looking) return;
    this.#looking = true;
    setTimeout(() => {
      this.#looking = false;
      this.#admit();
      if (this.#queue.size > 0) this.#lookLater();
    }, lookEvery).unref();
  }
}
