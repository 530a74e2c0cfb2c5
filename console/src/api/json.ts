// Contexts hold 64-bit integers, which JavaScript would round beyond 2^53.

const { rawJSON } = JSON as { rawJSON?: (text: string) => unknown };

/** A reviver that keeps large integers exact, in browsers that have `JSON.rawJSON`. */
export function exactIntegers(_key: string, value: unknown, context?: { source?: string }) {
  const source = context?.source ?? "";
  const isRounded = typeof value === "number" && !Number.isSafeInteger(value);
  return isRounded && rawJSON && /^-?\d+$/.test(source) ? rawJSON(source) : value;
}

/** Like `JSON.parse`, without rounding integers. */
export const parseJson = (text: string): unknown => JSON.parse(text, exactIntegers);
