const [smallest, largest] = [100, 1_000];

/**
 * The size of an iterator's next page. Large pages are several times as fast, but can time out on a slow
 * link. So the size doubles after a full page that took less than a tenth of its time, and halves after a slower one.
 */
export class PageSize {
  #size = smallest;

  /** What to append to the query. The smallest size is the nodes' default. */
  get parameter(): string {
    return this.#size === smallest ? "" : `&limit=${this.#size}`;
  }

  /** Notes a page of `length` resources, which took `took` of the `limit` ms that its node had. */
  got(length: number, took: number, limit: number): void {
    if (took >= limit / 10) this.#size = Math.max(smallest, Math.floor(this.#size / 2));
    else if (length >= this.#size) this.#size = Math.min(largest, 2 * this.#size);
  }

  failed(): void {
    this.#size = smallest;
  }
}
