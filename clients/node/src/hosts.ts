import dns from "node:dns";
import { readFile } from "node:fs/promises";
import type { LookupFunction } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

/** How long a look-up may take before the last addresses are used. */
const wait = 250;
/** The same if they were found in the last `freshFor` ms, or if the last look-up failed. */
const [shortWait, freshFor] = [10, 15_000];
/** The least time from one look-up to the next one that `refresh` begins. */
const refreshAfter = 5_000;
/**
 * How long the addresses of a name are kept once it is said not to exist. With search domains, a
 * lost response also looks like that.
 */
const keepMissing = 60_000;
/** A look-up that takes less than this has lost no packet. */
const promptWithin = 1_000;

/**
 * A host that keeps its last addresses.
 *
 * Every connection looks the name up, so a host that moves is found at once. If that fails or is
 * slow, the last addresses are used, and the look-up goes on in the background.
 *
 * An `unproven` host shows no certificate, so its last address may lead to another cluster: Docker gives
 * a dead container's address to the next one. A prompt "no such host" drops its addresses at once, and
 * each look-up gets the whole `wait`, as that response often takes longer than `shortWait`.
 */
export class Host {
  #addresses: dns.LookupAddress[] = [];
  #failure: NodeJS.ErrnoException | null = null;
  #missingSince?: number;
  #shortWaitUntil = 0;
  #last?: { name: string; options: dns.LookupOptions; startedAt: number };
  #inFlight?: { done: Promise<void>; late: Promise<void> };

  constructor(private readonly unproven = false) {}

  /** The `lookup` option for connections to this host. */
  readonly lookup: LookupFunction = (name, options, callback) => {
    const { done, late } = this.#start(name, options);
    void (this.#addresses.length > 0 ? Promise.race([done, late]) : done).then(() => {
      const addresses = this.#addresses;
      if (addresses.length === 0) callback(this.#failure, []);
      else if (options.all) callback(null, addresses);
      else callback(null, addresses[0].address, addresses[0].family);
    });
  };

  /** Keeps the addresses fresh while a connection stays open. Call it for each request. */
  refresh(): void {
    const last = this.#last;
    if (last && performance.now() - last.startedAt >= refreshAfter) this.#start(last.name, last.options);
  }

  /** Begins a look-up, unless one is in flight. */
  #start(name: string, options: dns.LookupOptions): { done: Promise<void>; late: Promise<void> } {
    if (this.#inFlight) return this.#inFlight;
    const startedAt = performance.now();
    this.#last = { name, options, startedAt };
    return (this.#inFlight = {
      late: sleep(!this.unproven && startedAt < this.#shortWaitUntil ? shortWait : wait, undefined, { ref: false }),
      done: this.#lookUp(name, options, startedAt).finally(() => (this.#inFlight = undefined)),
    });
  }

  async #lookUp(name: string, options: dns.LookupOptions, startedAt: number): Promise<void> {
    try {
      this.#addresses = await dns.promises.lookup(name, { ...options, all: true });
      this.#missingSince = undefined;
      this.#shortWaitUntil = performance.now() + freshFor;
    } catch (error) {
      this.#failure = error as NodeJS.ErrnoException;
      this.#shortWaitUntil = Infinity;
      const missing = this.#failure.code === "ENOTFOUND" && this.#addresses.length > 0 && (await isMissingInEachDomain(name));
      if (missing && this.unproven && performance.now() - startedAt < promptWithin) this.#addresses = [];
      this.#missingSince = missing ? (this.#missingSince ?? performance.now()) : undefined;
      if (this.#missingSince !== undefined && performance.now() - this.#missingSince >= keepMissing) this.#addresses = [];
    }
  }
}

/**
 * Confirms "no such host" by looking the name up in each search domain.
 *
 * With `ndots:1`, glibc asks for `n1.peers` and then for `n1.peers.svc.cluster.local`, and reports
 * the first error. So "no such host" hides the SERVFAIL of the name server that knows the host.
 */
async function isMissingInEachDomain(name: string): Promise<boolean> {
  const configuration = await readFile("/etc/resolv.conf", "utf8").catch(() => "");
  const domains = process.env.LOCALDOMAIN ?? [...configuration.matchAll(/^(?:search|domain)[ \t](.*)/gm)].at(-1)?.[1] ?? "";
  const missing = (domain: string) => dns.promises.lookup(`${name}.${domain.replace(/\.?$/, ".")}`).then(() => false, (error) => error.code !== "EAI_AGAIN");
  return name.endsWith(".") || (await Promise.all((domains.match(/\w\S*/g) ?? []).map(missing))).every(Boolean);
}
