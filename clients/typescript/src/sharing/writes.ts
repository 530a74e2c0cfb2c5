// Creations, proposals and appends, which share `POST /v1/proposals`.

import { BATCH, isRepeatable, lineBytes, parseBatch, toLine } from "../operations/batch.js";
import { type Api, path, pickFields, query } from "../transport/api.js";
import type { Caller } from "../transport/transport.js";
import { type Appended, type MachineRef, nameOf, type WriteOptions } from "../types.js";
import { newKey, quote, randomId, toJson } from "../util.js";
import { CallQueue, type Protocol } from "./queue.js";
import { type Numbered, Sessions } from "./sessions.js";

/** The fields that mean the same in a line as in a single request. */
const CREATION_FIELDS = new Set([
  "context",
  "id",
  "state",
  "created_ms",
  "entered_ms",
  "allow_overdue",
  "skip_undo",
]);
const PROPOSAL_FIELDS = new Set(["context", "data", "expect", "create"]);

export class Writes {
  readonly sessions: Sessions;
  readonly #api: Api;
  readonly #queue: CallQueue;

  constructor(api: Api, maxQueuedCalls: number) {
    const protocol: Protocol = {
      request: BATCH,
      encode: (calls, unknownSince) =>
        calls.map((call) => toLine(call.encoded.json, Math.min(call.since, unknownSince))).join(""),
      decode(attempt) {
        const { results, end } = parseBatch(attempt, api.transport.reviver);
        return attempt.items.map((_, index) => {
          const result = results[index] ?? end;
          return result.outcome ? { value: result } : { error: result };
        });
      },
    };
    this.sessions = new Sessions(api);
    this.#api = api;
    this.#queue = new CallQueue(api.transport, protocol, maxQueuedCalls);
  }

  create(machine: MachineRef, options: WriteOptions & { id?: string | undefined }) {
    const url = path`/v1/machines/${machine}/instances`;
    const fields = pickFields(options, CREATION_FIELDS);
    // A repeated call must have the same body, so the server chooses the id of such a call.
    const id = options.id ?? (isRepeatable(options) ? undefined : randomId());
    if (!fields) return this.#api.write("POST", url, options, { id });
    fields.id = id;
    return this.#add(
      url,
      { machine: nameOf(machine), needsId: id === undefined },
      toJson(fields),
      options,
    );
  }

  propose(
    machine: MachineRef,
    id: string,
    kind: "event" | "to",
    name: string,
    options: WriteOptions & { explain?: boolean | undefined },
  ) {
    const url = path`/v1/machines/${machine}/instances/${id}/proposals`;
    const fields = pickFields(options, PROPOSAL_FIELDS);
    // A line without an event or a target would create the instance.
    if (!fields || typeof name !== "string") {
      const { explain, ...rest } = options;
      return this.#api.write("POST", url + query({ explain }), rest, { [kind]: name });
    }
    fields[kind] = name;
    return this.#add(url, { machine: nameOf(machine), id: String(id) }, toJson(fields), options);
  }

  /** `body` comes from `encodeAppend`. */
  append(machine: MachineRef, id: string, stream: string, body: string, options: WriteOptions) {
    const url = path`/v1/machines/${machine}/instances/${id}/streams/${stream}`;
    const target = { machine: nameOf(machine), id: String(id), stream };
    return this.#add(url, target, body, options) as Promise<Appended>;
  }

  #add(url: string, target: Target, body: string, options: WriteOptions) {
    const caller = this.#api.transport.caller(options);
    const numbered = isRepeatable(caller) ? undefined : this.sessions.next();
    if (numbered) return this.#addNumbered(url, target, body, caller, numbered);
    if (caller.request === undefined) caller.key ??= newKey();
    return this.#enqueue(url, target, body, caller);
  }

  async #addNumbered(url: string, target: Target, body: string, caller: Caller, id: Numbered) {
    let code: unknown;
    try {
      caller.request = id.request;
      return await this.#enqueue(url, target, body, caller);
    } catch (error) {
      code = (error as { code?: unknown } | undefined)?.code;
      throw error;
    } finally {
      id.end(code);
    }
  }

  #enqueue(url: string, target: Target, body: string, caller: Caller) {
    const json = encodeLine(target, caller, body);
    const request = { method: "POST", path: url, body } as const;
    return this.#queue.add({ caller, request, json, bytes: lineBytes(json) });
  }
}

/** Returns the body of an append. Throws `TypeError` unless `items` is an array of JSON. */
export function encodeAppend(items: readonly unknown[], lease: string | undefined): string {
  if (!Array.isArray(items))
    throw new TypeError("items must be an array, even if there is only one");
  // In an array, `JSON.stringify` would turn a missing item into null.
  if (items.includes(undefined)) throw new TypeError("an item is undefined");
  return toJson({ items, lease });
}

type Target = { machine: string; id?: string; stream?: string; needsId?: boolean };

/** Adds to the body of a single request what that has in its path and its headers. */
function encodeLine(
  { machine, id, stream, needsId }: Target,
  { key, request, actor, trace }: Caller,
  body: string,
) {
  let head = `{"machine":${quote(machine)}`;
  if (id !== undefined) head += `,"id":${quote(id)}`;
  if (stream !== undefined) head += `,"stream":${quote(stream)}`;
  if (needsId) head += ',"generate_id":true';
  if (key !== undefined) head += `,"key":${quote(key)}`;
  if (request !== undefined) head += `,"request":${quote(request)}`;
  if (actor !== undefined) head += `,"actor":${quote(actor)}`;
  if (trace) head += `,"trace":${JSON.stringify(trace)}`;
  return body === "{}" ? `${head}}` : `${head},${body.slice(1)}`;
}
