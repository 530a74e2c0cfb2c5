// Batches: `POST /v1/proposals`.

import {
  afterUnknown,
  invalidResponse,
  isTransient,
  isTransientResult,
  messageOf,
  noResponse,
  QuorateError,
  toError,
} from "../errors.js";
import type { Numbered, Sessions } from "../sharing/sessions.js";
import type { Attempt, Request } from "../transport/attempt.js";
import { type Call, NEVER, type Transport } from "../transport/transport.js";
import type { LineError, LineResult, MachineRef, Schemas, WriteOptions } from "../types.js";
import { nameOf } from "../types.js";
import { byteLength, newKey, parseObject, type Reviver, randomId, toJson } from "../util.js";

const MAX_BATCH_LEN = 1000;
/**
 * A node reads a batch in full before it responds. This size is within nginx's default limit, and
 * uploads in time on a slow link.
 */
export const MAX_BATCH_BYTES = 256 << 10;
/** The bytes reserved for what `toLine` adds. */
const LINE_OVERHEAD_BYTES = 24;
/** The maximum number of bytes that a key, or a number in a session, adds to a line. */
const REQUEST_ID_BYTES = 80;

/** The request of a batch, without its body. */
export const BATCH: Request<never> = {
  method: "POST",
  path: "/v1/proposals",
  contentType: "application/x-ndjson",
  response: "batch",
};

/** Makes a line of a mutation, with the age that it has if it counts from `since`. */
export function toLine(json: string, since: number): string {
  if (since === NEVER) return `${json}\n`;
  // Only lines of the same age can share a log entry.
  const ageMs = Math.ceil((performance.now() - since) / 1000) * 1000;
  return `${json.slice(0, -1)},"age_ms":${ageMs}}\n`;
}

/** The maximum number of bytes that the line of a mutation can have. */
export function lineBytes(json: string): number {
  return byteLength(json) + LINE_OVERHEAD_BYTES;
}

/** A line or a step as the caller has given it. */
export type AnyStep = { machine: MachineRef; id?: string; [field: string]: unknown };

/** Whether the caller has identified a write, and so may repeat it. */
export function isRepeatable({ key, request }: { key?: unknown; request?: unknown }): boolean {
  return key != null || request != null;
}

function lacksId(step: AnyStep): boolean {
  const isCreation =
    step.event == null && step.to == null && step.complete == null && step.stream == null;
  return isCreation && step.id == null;
}

/** Names the machine, and gives a creation a random id if it has none. */
export function toMutation(step: AnyStep, repeatable: boolean): Schemas["Mutation"] {
  if (lacksId(step) && repeatable) {
    throw new TypeError("a creation with `key` or `request` needs an `id`, to be repeatable");
  }
  const id = lacksId(step) ? randomId() : (step.id ?? undefined);
  return { ...step, machine: nameOf(step.machine), id } as Schemas["Mutation"];
}

/** The state of one line. */
class BatchLine {
  readonly mutation: Schemas["Mutation"];
  json: string;
  readonly bytes: number;
  numbered: Numbered | undefined;
  /** Whether the line is part of the next request. */
  pending = true;
  /** Whether an attempt may have been applied. */
  unknown = false;
  /** The start of the first attempt whose response has left the outcome of this line unknown. */
  since = NEVER;
  hasResponse = false;
  /** The latest outcome or error. */
  result: LineResult | undefined;

  constructor(mutation: Schemas["Mutation"]) {
    this.mutation = mutation;
    this.json = toJson(mutation);
    this.bytes = lineBytes(this.json) + (isRepeatable(mutation) ? 0 : REQUEST_ID_BYTES);
  }

  /** Adds a request id if there is none. The later it is made, the more it can acknowledge. */
  identify(sessions: Sessions): void {
    if (isRepeatable(this.mutation)) return;
    this.numbered = sessions.next();
    const field = this.numbered ? `"request":"${this.numbered.request}"` : `"key":"${newKey()}"`;
    this.json = `${this.json.slice(0, -1)},${field}}`;
  }

  get instance(): string {
    const { machine, id, key, request } = this.mutation;
    return id === undefined ? `${machine} ${key ?? request}` : `${machine}/${id}`;
  }

  record(result: LineResult, sentAt: number): void {
    // A rejection that is not stored under its key says nothing about earlier attempts.
    const isInconclusive = this.unknown && result.outcome === "rejected" && result.index == null;
    this.result = isInconclusive ? fieldsOf(toError(result)) : result;
    if (!result.outcome && result.applied === "unknown") {
      this.unknown = true;
      this.since = Math.min(this.since, sentAt);
    }
    this.pending = isTransientResult(this.result);
  }

  giveUp(error: QuorateError): void {
    this.unknown ||= error.applied !== "no";
    if (!this.result || !isTransient(error)) this.result = fieldsOf(error);
  }

  finalResult(): LineResult {
    const { result } = this;
    if (!result) {
      const detail = "this line was not sent, because earlier lines have no outcome";
      return { code: "not_ready", detail, hint: "send it again after them", applied: "no" };
    }
    return this.unknown && !result.outcome ? fieldsOf(afterUnknown(toError(result))) : result;
  }
}

/** Returns one result per line. Throws only if no line has received a response. */
export async function proposeAll(
  transport: Transport,
  sessions: Sessions,
  steps: AnyStep[],
  options: WriteOptions,
) {
  const lines = steps.map((step) => {
    // A repeated line must be the same, so the server derives its id from the key.
    const mutation: Schemas["Mutation"] =
      lacksId(step) && isRepeatable({ key: step.key, request: step.request })
        ? { ...step, machine: nameOf(step.machine), generate_id: true }
        : toMutation(step, false);
    // A null would become a duplicate field.
    if (mutation.key === null) delete mutation.key;
    if (mutation.request === null) delete mutation.request;
    return new BatchLine(mutation);
  });
  for (let start = 0; start < lines.length; ) {
    const part = lines.slice(start, start + MAX_BATCH_LEN);
    part.length = fitting(part);
    start += part.length;
    const call = transport.begin(options);
    let error: QuorateError | undefined;
    for (const line of part) line.identify(sessions);
    try {
      for (let pending = part; !error && pending.length > 0; ) {
        error = await exchange(transport, call, pending);
        if (!error && pending.some((line) => line.pending)) keepOrder(part);
        pending = part.filter((line) => line.pending);
      }
    } finally {
      for (const { numbered, result } of part) numbered?.end((result as LineError)?.code);
    }
    if (error && !lines.some((line) => line.hasResponse)) {
      throw part.some((line) => line.unknown) ? afterUnknown(error) : error;
    }
    // Later lines must not overtake a line that the caller may send again.
    if (error || part.some((line) => isTransientResult(line.result))) break;
  }
  return lines.map((line) => line.finalResult());
}

/** How many of the first lines fit into one request. A line that is too long is sent by itself. */
export function fitting(lines: readonly { bytes: number }[], maxBytes = MAX_BATCH_BYTES): number {
  let count = 0;
  let bytes = 0;
  for (const line of lines) {
    bytes += line.bytes;
    if (count === MAX_BATCH_LEN || (count > 0 && bytes > maxBytes)) break;
    count++;
  }
  return count;
}

/**
 * Waits for one response to `lines`, and records their results. Returns an error that ends the
 * call.
 */
async function exchange(transport: Transport, call: Call, lines: readonly BatchLine[]) {
  const compose = () => {
    const since = Math.min(call.since, call.unknownSince);
    const body = lines.map((line) => toLine(line.json, Math.min(line.since, since))).join("");
    return { items: lines, body };
  };
  try {
    const attempt = await transport.send(call, { ...BATCH, compose });
    const { results, end } = parseBatch(attempt, transport.reviver);
    lines.forEach((line, index) => {
      line.unknown ||= call.unknown;
      line.hasResponse ||= index < results.length;
      line.record(results[index] ?? { ...end }, attempt.startedAt);
    });
    const isCut = results.length < lines.length;
    if (isCut && !isTransient(end)) return toError(end);
    if (results.some((result) => result.outcome)) call.rounds = 0;
    const failure = isCut ? end : results.find(isTransientResult);
    if (failure) transport.onFailure(call, attempt.endpoint, toError(failure));
    return undefined;
  } catch (error) {
    if (!(error instanceof QuorateError)) throw error;
    for (const line of lines) line.giveUp(error);
    return error;
  }
}

/** Cancels the retries that could reorder the lines of an instance. */
function keepOrder(lines: readonly BatchLine[]): void {
  const decidedLater = new Set<string>();
  const givenUp = new Set<string>();
  for (const line of lines.toReversed()) {
    line.pending &&= !decidedLater.has(line.instance);
    if (line.result?.outcome) decidedLater.add(line.instance);
  }
  for (const line of lines) {
    line.pending &&= !givenUp.has(line.instance);
    if (!line.pending && isTransientResult(line.result)) givenUp.add(line.instance);
  }
}

/**
 * Returns the results of the first lines, and the error `end` of any others. Throws if a line
 * number or the end line is wrong, because then no result can be trusted to belong to its line.
 *
 * Only the end line shows that a response is whole. `fetch` of Node 20.20.2 (undici 6.24.1) reports
 * no error if a chunked response with `Connection: close` is cut before its last chunk, although
 * RFC 9112, section 8, calls it incomplete.
 */
export function parseBatch(
  { text, error, items }: Attempt,
  reviver: Reviver | undefined,
): { results: LineResult[]; end: LineError } {
  const sent = items.length;
  const results: LineResult[] = [];
  // The text after the last line break is truncated.
  for (const json of text.split("\n").slice(0, -1)) {
    const { line, value } = parseLine(json, results.length + 1, reviver);
    if (line === results.length + 1 && line <= sent) {
      results.push(value as LineResult);
    } else if (value.responses === results.length && (results.length === sent || value.error)) {
      return { results, end: value.error as LineError };
    } else {
      const where = `after ${results.length} of ${sent} results`;
      throw invalidResponse(`unexpected line ${where}: ${json.slice(0, 200)}`);
    }
  }
  const reason = error ? messageOf(error) : "no end line";
  return { results, end: fieldsOf(noResponse(`truncated response: ${reason}`, "unknown")) };
}

/** Separates the number of a line from its other fields. */
function parseLine(json: string, expected: number, reviver: Reviver | undefined) {
  // A node writes the number first. Cutting it from the text saves a copy of the object.
  const start = `{"line":${expected},`;
  const rest = json.startsWith(start) && parseObject(`{${json.slice(start.length)}`, reviver);
  if (rest) return { line: expected, value: rest };
  const { line, ...value } = parseObject(json, reviver) ?? {};
  return { line, value };
}

function fieldsOf({ code, detail, hint, applied }: QuorateError): LineError {
  return { code, detail, hint, applied };
}
