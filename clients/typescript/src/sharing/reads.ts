// Reads of instances, which share `POST /v1/reads`.

import { invalidResponse, QuorateError } from "../errors.js";
import { fitting } from "../operations/batch.js";
import { type Api, path, pickFields, query, split } from "../transport/api.js";
import type { Attempt } from "../transport/attempt.js";
import type { Caller } from "../transport/transport.js";
import { type MachineRef, nameOf, type ReadOptions, type Schemas } from "../types.js";
import { byteLength, parseObject, quote, type Reviver, refuseUnknown } from "../util.js";
import { type Answer, CallQueue, type EncodedCall, type Protocol } from "./queue.js";

const FIELDS = new Set(["consistency"]);

export class Reads {
  readonly #api: Api;
  readonly #maxQueuedCalls: number;
  /** A request has one consistency, so each has its own queue, and a query string that names it. */
  readonly #queues = new Map<string | undefined, { queue: CallQueue; search: string }>();

  constructor(api: Api, maxQueuedCalls: number) {
    this.#api = api;
    this.#maxQueuedCalls = maxQueuedCalls;
  }

  get(machine: MachineRef, id: string, options: ReadOptions): Promise<unknown> {
    if (!pickFields(options, FIELDS)) return this.#api.get(pathOf(machine, id), options);
    const { queue, search } = this.#queueFor(options.consistency);
    return queue.add(encode(machine, id, search, this.#api.transport.caller(options)));
  }

  async getMany(machine: MachineRef, ids: Iterable<string>, options: ReadOptions) {
    if (typeof ids === "string") throw new TypeError("expected a list of ids, not a string");
    const { consistency, ...rest } = split(options).fields;
    refuseUnknown(rest);
    const { queue, search } = this.#queueFor(consistency);
    const caller = this.#api.transport.caller(options);
    const unsent = Array.from(ids, (id) => encode(machine, id, search, caller));
    const instances: unknown[] = [];
    while (unsent.length > 0) {
      const results = queue.sendTogether(unsent.splice(0, fitting(unsent)));
      instances.push(...(await Promise.all(results.map((result) => result.catch(ignoreMissing)))));
    }
    return instances;
  }

  #queueFor(consistency: string | undefined) {
    let entry = this.#queues.get(consistency);
    if (!entry) {
      const { transport } = this.#api;
      const search = query({ consistency });
      const protocol: Protocol = {
        request: { method: "POST", path: `/v1/reads${search}`, isRead: true },
        encode: (calls) => `{"reads":[${calls.map((call) => call.encoded.json).join()}]}`,
        decode: (attempt) => decode(attempt, transport.reviver),
      };
      entry = { queue: new CallQueue(transport, protocol, this.#maxQueuedCalls), search };
      this.#queues.set(consistency, entry);
    }
    return entry;
  }
}

function pathOf(machine: MachineRef, id: string): string {
  return path`/v1/machines/${machine}/instances/${id}`;
}

function encode(machine: MachineRef, id: string, search: string, caller: Caller): EncodedCall {
  const request = { method: "GET", path: pathOf(machine, id) + search } as const;
  const trace = caller.trace ? `,"trace":${JSON.stringify(caller.trace)}` : "";
  const json = `{"machine":${quote(nameOf(machine))},"id":${quote(String(id))}${trace}}`;
  // Any read may be the one that has to pay for the text around the list.
  return { caller, request, json, bytes: byteLength(json) + '{"reads":[]}'.length };
}

function decode({ text, items }: Attempt, reviver: Reviver | undefined): Answer[] {
  const results = parseObject(text, reviver)?.results;
  // The first read is always processed, so sending the others again comes to an end.
  const isValid = (result: Schemas["ReadResult"] | null, index: number) =>
    result?.instance || result?.error || (result?.unprocessed && index > 0);
  if (!Array.isArray(results) || results.length !== items.length || !results.every(isValid)) {
    throw invalidResponse(`expected ${items.length} results: ${text.slice(0, 200)}`);
  }
  return results.map(({ instance, error }) => ({ value: instance, error }));
}

function ignoreMissing(error: unknown): void {
  if (!(error instanceof QuorateError && error.code === "instance_not_found")) throw error;
}
