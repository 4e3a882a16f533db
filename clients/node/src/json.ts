// JSON that keeps every digit of an integer, such as a 64-bit id that another language has stored.

/**
 * Like `JSON.parse`, but returns a bigint for an integer whose digits a number would change. So
 * 1234567890123456789 is a bigint, as the number prints as 1234567890123456800. Any number that Node
 * has written stays a number.
 */
export function parse(text: string): any {
  if (!/\d{16}/.test(text)) return JSON.parse(text); // a number keeps 15 digits, and a reviver is several times slower
  return JSON.parse(text, (_name, value, { source = "" }) => (/^-?\d{16,}$/.test(source) && String(value) !== source ? BigInt(source) : value));
}

/** Like `JSON.stringify`, but writes a bigint as an integer. */
export function stringify(whole: unknown): string {
  try {
    if (!("toJSON" in BigInt.prototype)) return JSON.stringify(whole); // a replacer is several times slower
  } catch {
    // It has a bigint.
  }
  return JSON.stringify(whole, function (this: Record<string, unknown>, name: string, value: unknown) {
    const given = this[name]; // `value` is the result of toJSON, which some programs add to BigInt
    return typeof given === "bigint" ? JSON.rawJSON(String(given)) : value;
  });
}
