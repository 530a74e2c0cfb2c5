import type { JsonObject } from "./types.js";

/** A random id of 32 hex digits. */
export function randomId(): string {
  // This is the faster way, but browsers offer it only to pages that are served over TLS.
  if (crypto.randomUUID) return crypto.randomUUID().replaceAll("-", "");
  const words = crypto.getRandomValues(new Uint32Array(4));
  return Array.from(words, (word) => word.toString(16).padStart(8, "0")).join("");
}

/** Few keys share a prefix, so that the clones of a virtual machine soon have their own. */
const KEYS_PER_PREFIX = 128;
let keyPrefix = "";
let keyNumber = 0;

/** A new idempotency key. A random id for each would be a tenth of the cost of a shared call. */
export function newKey(): string {
  if (keyNumber === 0) keyPrefix = `${randomId()}-`;
  keyNumber = (keyNumber + 1) % KEYS_PER_PREFIX;
  return keyPrefix + keyNumber;
}

export type Timer = ReturnType<typeof setTimeout>;

/** Like `setTimeout`, which would fire immediately after a delay of more than 24 days. */
export function after(ms: number, callback: () => void): Timer {
  return setTimeout(callback, Math.min(Math.max(Math.ceil(ms), 0), 2 ** 31 - 1));
}

const abortCallbacks = new WeakMap<AbortSignal, Set<() => void>>();

function runAbortCallbacks(this: AbortSignal): void {
  for (const callback of abortCallbacks.get(this) ?? []) callback();
}

/**
 * Calls `callback` when `signal` is aborted, or immediately if it is. Returns a function that
 * undoes this. All callbacks share one listener, because Node 20 warns of a leak if a signal has
 * eleven.
 */
export function onAbort(signal: AbortSignal | undefined, callback: () => void): () => void {
  if (signal?.aborted) callback();
  if (!signal || signal.aborted) return () => {};
  const callbacks = abortCallbacks.get(signal) ?? new Set();
  if (callbacks.size === 0) signal.addEventListener("abort", runAbortCallbacks);
  abortCallbacks.set(signal, callbacks.add(callback));
  return () => {
    callbacks.delete(callback);
    if (callbacks.size === 0) signal.removeEventListener("abort", runAbortCallbacks);
  };
}

/** Resolves to the first of `promises`, or to nothing after `ms` or when `signal` is aborted. */
export function race<T>(promises: Promise<T>[], ms: number, signal?: AbortSignal) {
  return new Promise<T | undefined>((resolve, reject) => {
    if (signal?.aborted) return resolve(undefined);
    const finish = (value?: T) => {
      clearTimeout(timer);
      unlisten();
      resolve(value);
    };
    const giveUp = () => finish();
    const timer = after(ms, giveUp);
    const unlisten = onAbort(signal, giveUp);
    for (const promise of promises) promise.then(finish, reject);
  });
}

/** Resolves after `ms`, or when `signal` is aborted. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await race([], ms, signal);
}

/** Calls `callback` after everything that is ready to run, including I/O. */
function defer(callback: () => void): void {
  if (typeof setImmediate === "function") setImmediate(callback);
  else setTimeout(callback);
}

/** Resolves in the next turn of the event loop. */
export function nextTurn(): Promise<void> {
  return new Promise(defer);
}

/** Resolves when promises can make no more progress. In Node, that needs no turn of the loop. */
export function afterMicrotasks(): Promise<void> {
  return new Promise((resolve) => (globalThis.process?.nextTick ?? defer)(resolve));
}

/** Calls `callback` before any I/O or timer. Browsers delay even a timer of 0 ms. */
export function atEndOfTurn(callback: () => void): void {
  (globalThis.process?.nextTick ?? queueMicrotask)(callback);
}

/** Returns a function that schedules one run of `task`, by default in the next turn of the loop. */
export function coalesced(task: () => void, schedule = defer): () => void {
  let scheduled = false;
  const run = () => {
    scheduled = false;
    task();
  };
  return () => {
    if (scheduled) return;
    scheduled = true;
    schedule(run);
  };
}

export function isObject(value: unknown): value is JsonObject {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Returns nothing unless `text` is a JSON object. Throws `TypeError` if `reviver` throws. */
export function parseObject(text: string, reviver?: Reviver): JsonObject | undefined {
  try {
    const value: unknown = JSON.parse(text, reviver);
    return isObject(value) ? value : undefined;
  } catch (cause) {
    if (!reviver || !parseObject(text)) return undefined;
    // The request has been sent, and the error also reaches the calls that have shared it.
    const error = new TypeError(`the reviver threw ${cause}`, { cause });
    throw Object.assign(error, { applied: "unknown" });
  }
}

/**
 * Like `JSON.stringify`, but throws for a `Map` or a `Set`, which that would turn into `{}`, and for
 * `NaN` and the infinities, which would become `null`.
 */
export function toJson(value: unknown): string {
  const text = JSON.stringify(value);
  if (text === undefined) throw new TypeError(`${typeof value} is not JSON`);
  // A replacer is slow, so it runs only if it can find something.
  if (!text.includes("{}") && !text.includes("null")) return text;
  return JSON.stringify(value, (_, part: unknown) => {
    if (typeof part === "number" && !Number.isFinite(part)) {
      throw new TypeError(`${part} is not JSON`);
    }
    if (!(part instanceof Map || part instanceof Set)) return part;
    throw new TypeError(`a ${part[Symbol.toStringTag]} is not JSON; use an object or an array`);
  });
}

/** `JSON.stringify` for a string, but faster for the usual names and ids. */
export function quote(text: string): string {
  return /^[\w.:-]*$/.test(text) ? `"${text}"` : JSON.stringify(text);
}

const encoder = new TextEncoder();

/** The length of `text` in UTF-8. */
export function byteLength(text: string): number {
  return /[\u0080-\uffff]/.test(text) ? encoder.encode(text).length : text.length;
}

/** The longest start of `text` that has at most `maxBytes` in UTF-8. */
export function truncate(text: string, maxBytes: number): string {
  return text.slice(0, encoder.encodeInto(text, new Uint8Array(maxBytes)).read);
}

/** Throws if `rest` has a property. A misspelt option must not be ignored. */
export function refuseUnknown(rest: object): void {
  const [name] = Object.keys(rest);
  if (name !== undefined) throw new TypeError(`unknown option ${name}`);
}

/** Throws unless `value` is a number of milliseconds, which may be infinite. */
export function checkDuration(name: string, value: number): number {
  if (typeof value === "number" && value >= 0) return value;
  throw new TypeError(`${name} must be a number of milliseconds, not ${value}`);
}

/** The second parameter of `JSON.parse`. */
export type Reviver = (key: string, value: unknown) => unknown;
