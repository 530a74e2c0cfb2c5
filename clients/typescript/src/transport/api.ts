// Turns the options of a method into a request. Options that the client does not use itself become
// parameters or fields, so the server refuses one that is misspelt.

import type { Accepted, CallOptions, JsonObject, MachineRef, WriteOptions } from "../types.js";
import { nameOf } from "../types.js";
import { newKey, toJson } from "../util.js";
import type { Request } from "./attempt.js";
import type { Transport } from "./transport.js";

const CALL_OPTIONS: ReadonlySet<string> = new Set<keyof WriteOptions>([
  "signal",
  "timeoutMs",
  "traceparent",
  "baggage",
  "key",
  "request",
  "ageMs",
  "actor",
]);

/** Returns a name or an id as text. Throws unless it can be a segment of a path. */
export function checkName(value: MachineRef | number): string {
  const text = typeof value === "number" ? String(value) : value && nameOf(value);
  // A URL with such a segment would name another resource.
  if (!text || text === "." || text === "..") {
    throw new TypeError(`invalid name or id: ${JSON.stringify(value)}`);
  }
  return text;
}

/** A template for paths, which encodes each value as one segment. */
export function path(parts: TemplateStringsArray, ...values: (MachineRef | number)[]): string {
  return values.reduce<string>(
    (start, value, index) => start + encodeURIComponent(checkName(value)) + parts[index + 1],
    parts[0] ?? "",
  );
}

/** Throws if a bound parameter has no value. JSON would leave out one that is `undefined`. */
export function checkParams(params: object = {}): object {
  for (const [name, value] of Object.entries(params)) {
    if (value == null) throw new TypeError(`the parameter $${name} is ${value}`);
  }
  return params;
}

/** Returns the query string for the parameters that have a value. */
export function query(parameters: object): string {
  const given = Object.entries(parameters).filter(([, value]) => value != null);
  const encoded = given.map(([name, value]) =>
    name === "params" ? ["where_params", toJson(checkParams(value))] : [name, String(value)],
  );
  const text = new URLSearchParams(encoded).toString();
  return text && `?${text}`;
}

/** Separates the options of the call from the fields of its request. */
export function split<O extends CallOptions>(options: O) {
  if (typeof options !== "object") throw new TypeError("the options must be an object");
  const { signal, timeoutMs, traceparent, baggage, key, request, ageMs, actor, ...fields } =
    options as O & WriteOptions;
  const call = { signal, timeoutMs, traceparent, baggage, key, request, ageMs, actor };
  return { call, fields };
}

/** Returns the fields of the request among `options`, or nothing if one of them is not `known`. */
export function pickFields(options: CallOptions, known: ReadonlySet<string>) {
  if (typeof options !== "object") throw new TypeError("the options must be an object");
  const fields: JsonObject = {};
  for (const name of Object.keys(options)) {
    const value = (options as JsonObject)[name];
    if (known.has(name)) fields[name] = value;
    else if (value !== undefined && !CALL_OPTIONS.has(name)) return undefined;
  }
  return fields;
}

/** Adds a random idempotency key, unless the caller has identified the write. */
export function keyed<O extends WriteOptions>(options: O): O {
  return options.request === undefined ? { ...options, key: options.key ?? newKey() } : options;
}

/** Requests that have one response. */
export class Api {
  readonly transport: Transport;

  constructor(transport: Transport) {
    this.transport = transport;
  }

  /** Sends a request. The fields of `options` go into the query, as do `parameters`. */
  send<R>(request: Request, options: CallOptions, parameters = {}): Promise<Accepted<R>> {
    const { call, fields } = split(options);
    const full = { ...request, path: request.path + query({ ...fields, ...parameters }) };
    return this.transport.json<R>(this.transport.begin(call), full);
  }

  get<R>(path: string, options: CallOptions & object, parameters: object = {}) {
    return this.send<R>({ method: "GET", path }, options, parameters);
  }

  async text(request: Request, options: CallOptions, parameters = {}): Promise<string> {
    const { call, fields } = split(options);
    const full = { ...request, path: request.path + query({ ...fields, ...parameters }) };
    return (await this.transport.send(this.transport.begin(call), full)).text;
  }

  /** Sends a write with an idempotency key. Its body has `extra` and the fields of `options`. */
  write<R>(
    method: "POST" | "PUT" | "PATCH",
    path: string,
    options: WriteOptions,
    extra: object = {},
  ) {
    const { call, fields } = split(options);
    const body = toJson({ ...fields, ...extra });
    return this.send<R>({ method, path, body }, keyed(call));
  }

  delete<R>(path: string, options: WriteOptions) {
    return this.send<R>({ method: "DELETE", path }, keyed(options));
  }

  /** Yields the pages of a list. */
  async *pages<P extends { cursor?: string | null }>(path: string, options: CallOptions) {
    for (let next: object = {}; ; ) {
      const page = (await this.get<P>(path, options, next)) as P;
      yield page;
      if (!page.cursor) return;
      next = { cursor: page.cursor };
    }
  }
}

/** Methods that belong together, such as those of `client.cluster`. */
export class Group {
  protected readonly api: Api;

  constructor(api: Api) {
    this.api = api;
  }
}
