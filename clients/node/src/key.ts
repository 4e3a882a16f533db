import { inspect } from "node:util";
import { warn } from "./config.js";
import { errorOf } from "./errors.js";

let warnedOfKey = false;

/**
 * Returns a valid idempotency key as text. JavaScript may also give an id that is a whole number, or
 * an object such as an ObjectId.
 */
export function keyOf(key: unknown): string {
  const id = typeof key === "object" ? key !== null && !Array.isArray(key) && "toString" in key : typeof key === "bigint" || Number.isSafeInteger(key);
  const text = typeof key === "string" || id ? String(key) : "";
  if (!/^[!-~]{1,255}$/.test(text)) throw errorOf("key-invalid", `a key is 1 to 255 characters of visible ASCII, not ${inspect(key, { depth: 0, maxStringLength: 40 })}`);
  if (!warnedOfKey && /\b(undefined|null|NaN)\b/.test(text)) {
    warnedOfKey = true;
    warn(`the key ${JSON.stringify(text)} seems to be built from a missing value: all such calls share one result`);
  }
  return text;
}

/** Escapes a key or an id. Dots are escaped too, as "." and ".." would change the path. */
export function pathSegment(name: string): string {
  return encodeURIComponent(name).replaceAll(".", "%2E");
}
