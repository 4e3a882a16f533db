// Limits the calls that a client has in flight, so that a burst does not use up the process's files.
//
// Each kind of call has a lane of its own, so a renewal never waits behind a create. A call keeps its
// slot through its retries, unless a node is overloaded (overload.ts). But a distant cluster, or a hung node
// behind a balancer, would collect all slots. So a call that is overdue gives up its slot, unless the client has `mostInFlight` calls:
//
//     0 ms   1,000 creates begin: 64 are sent, and get no response
//    50 ms   they are overdue, and the next 64 are sent
//   350 ms   512 are in flight, and the others wait for one to end. A renewal still has its 64 slots
//
// A create that joins a batch frees its slot, since batches have limits of their own (batch.ts).

import { performance as eventLoop } from "node:perf_hooks"; // fake timers replace the global one

/** @internal */
export const limits = { slotsPerLane: 64, mostInFlight: 512 };
/** By the `WaitClock`. */
const overdueAfter = 50;
/** How often a client with a queue looks for overdue calls, and for how much a late look counts. */
const [lookEvery, longestLook] = [10, 40];
/**
 * A full line looks like distance, but more uploads would all time out: 512 of 40 kB take 16 s at 10 Mbit/s.
 * So overdue calls keep their slots while their lane has a backlog of `maxBacklog`, which takes 1.7 s.
 */
const [largeBody, maxBacklog] = [4 << 10, 2 << 20];
const longestMargin = 1_000;
const longestTimer = 2 ** 31 - 1;

/** A "wait" is a claim that waits at a node for another call. */
export type Kind = "resource" | "claim" | "wait" | "renewal" | "outcome";

export interface Slot {
  takenAt: number;
  /** `unused` says that the call has sent nothing in this slot, so its duration tells nothing. */
  free(unused?: boolean): void;
}

/**
 * Returns how much of its timeout a queued call must have left to be sent. Under a steady overload, each
 * call's turn would otherwise come just before its timeout, and all would fail. Of 2 s, a get needs 0.32 s
 * if responses take 30 ms. A claim always needs 1 s of them, since a late one can block its key.
 */
function margin(kind: Kind, timeout: number, slowest: number): number {
  if (kind === "resource") return Math.min(longestMargin, timeout / 2, timeout / 10 + 4 * slowest);
  return kind === "claim" ? Math.min(longestMargin, timeout / 2) : 0;
}

/**
 * Counts the time in which the process waits for the network. If a call is slow because the process is
 * busy, for example with TLS handshakes, more connections would make that worse.
 *
 * But a process that is never idle must get past a hung node too. So the clock runs at a fifth of real
 * time at least, and a call is overdue after 250 ms. While calls queue, that also takes 7 looks, each in
 * another turn of the event loop. A handshake and a response need only 3 or 4 turns, however long those are.
 */
class WaitClock {
  now = 0;
  #real = 0;
  #idle = 0;

  /** Counts the time since the last call, up to `longest`. */
  advance(longest: number): void {
    const [real, idle] = [performance.now(), eventLoop.nodeTiming?.idleTime ?? 0];
    const passed = Math.min(Math.max(0, real - this.#real), longest);
    this.now += Math.max(Math.min(idle - this.#idle, passed), passed / 5);
    [this.#real, this.#idle] = [real, idle];
  }
}

class Lane {
  inFlight = 0;
  bytesInFlight = 0;
  /** The latest large bodies that took less than a second. */
  readonly #fastUploads: { endedAt: number; size: number }[] = [];
  /** The longest duration of a recent call. Each call takes a 16th off it. */
  slowest = longestMargin;
  /** The calls in flight that are not overdue, oldest first, and when each began by the `WaitClock`. */
  readonly recent = new Map<Slot, number>();
  /** Each function tells a call that its turn has come. */
  readonly queue = new Set<() => void>();
  /** Yields the head of the queue. A new iterator would pass all deleted entries again. */
  readonly heads = this.queue.values();

  noteEnded(bodySize: number, took: number): void {
    this.slowest = Math.max(took, (this.slowest * 15) / 16);
    if (bodySize > largeBody && took < 1_000) this.#fastUploads.push({ endedAt: performance.now(), size: bodySize });
    if (this.#fastUploads.length > limits.mostInFlight) this.#fastUploads.shift();
  }

  /** A fast upload shows that the line has capacity, and is subtracted for the next second: after 50 MB of those, 52 MB may be in flight. */
  hasBacklog(): boolean {
    if (this.bytesInFlight < maxBacklog) return false;
    const since = performance.now() - 1_000;
    return this.#fastUploads.reduce((bytes, { endedAt, size }) => (endedAt > since ? bytes - size : bytes), this.bytesInFlight) >= maxBacklog;
  }
}

/** The lanes of a client. */
export class Slots {
  /** In the order in which they get capacity. Otherwise claims would keep all of it, and their outcomes would time out. */
  readonly #lanes: Record<Kind, Lane> = { renewal: new Lane(), outcome: new Lane(), claim: new Lane(), resource: new Lane(), wait: new Lane() };
  readonly #clock = new WaitClock();
  #inFlight = 0;
  #looking = false;

  /** Returns a slot, or nothing if the call's turn does not come in time. */
  async take(kind: Kind, timeout: number, bodySize = 0): Promise<Slot | undefined> {
    const lane = this.#lanes[kind];
    if (!this.#looking) this.#clock.advance(Infinity);
    if (lane.queue.size === 0 && this.#hasCapacity(lane)) return this.#occupy(lane, bodySize);
    const end = performance.now() + timeout;
    const patience = () => end - margin(kind, timeout, lane.slowest) - performance.now();
    return new Promise((resolve) => {
      const leave = (slot?: Slot) => {
        clearTimeout(timer);
        lane.queue.delete(turn);
        resolve(slot);
      };
      const turn = () => leave(patience() > 0 ? this.#occupy(lane, bodySize) : undefined); // in a busy process, the timer is late
      const wait = (): NodeJS.Timeout => {
        const before = margin(kind, timeout, lane.slowest);
        const expire = () => (margin(kind, timeout, lane.slowest) < before ? (timer = wait()) : leave()); // responses may have become faster
        return setTimeout(expire, Math.min(Math.max(0, Math.ceil(patience())), longestTimer));
      };
      let timer = wait();
      lane.queue.add(turn);
      this.#lookLater();
    });
  }

  #hasCapacity(lane: Lane): boolean {
    if (lane.inFlight < limits.slotsPerLane) return true;
    for (const [slot, began] of lane.recent) {
      if (this.#clock.now - began < overdueAfter) break;
      lane.recent.delete(slot);
    }
    return lane.recent.size < limits.slotsPerLane && this.#inFlight < limits.mostInFlight && !lane.hasBacklog();
  }

  #occupy(lane: Lane, bodySize: number): Slot {
    const free = (unused = false) => {
      lane.recent.delete(slot);
      if (!unused) lane.noteEnded(bodySize, performance.now() - slot.takenAt);
      lane.bytesInFlight -= bodySize;
      lane.inFlight--;
      this.#inFlight--;
      this.#admit();
    };
    const slot = { takenAt: performance.now(), free };
    lane.recent.set(slot, this.#clock.now);
    lane.bytesInFlight += bodySize;
    lane.inFlight++;
    this.#inFlight++;
    return slot;
  }

  #admit(): void {
    for (const lane of Object.values(this.#lanes)) {
      while (lane.queue.size > 0 && this.#hasCapacity(lane)) lane.heads.next().value!();
    }
  }

  #lookLater(): void {
    if (this.#looking) return;
    this.#looking = true;
    setTimeout(() => {
      this.#looking = false;
      this.#clock.advance(longestLook);
      this.#admit();
      if (Object.values(this.#lanes).some((lane) => lane.queue.size > 0)) this.#lookLater();
    }, lookEvery).unref();
  }
}
