import type { Created, ErrorCode, LineError, LineResult, Proposed, Schemas } from "./types.js";

/** The fields of an error. */
export interface ErrorFields {
  code: ErrorCode;
  detail: string;
  hint?: string | undefined;
  applied: Schemas["WasApplied"];
  errors?: Schemas["DefinitionError"][] | undefined;
  rejection?: Schemas["Rejected"] | undefined;
}

/** A failed call. All errors from the cluster or the network are instances of this class. */
export class QuorateError extends Error {
  override name = "QuorateError";
  /** What went wrong, such as `no_transition`. */
  readonly code: ErrorCode;
  readonly detail: string;
  /** What to do about it; may be empty. */
  readonly hint: string;
  /** Whether any attempt took effect. After `unknown`, read, or repeat with the same `key`. */
  readonly applied: Schemas["WasApplied"];
  /** The server's response, if the state machine has rejected a write. */
  readonly rejection: Schemas["Rejected"] | undefined;
  /** The outcome of the write, if `createAndWait` or `proposeAndWait` has failed after it. */
  declare readonly write?: Created | Proposed;

  constructor({ code, detail, hint = "", applied, rejection }: ErrorFields) {
    super(`${code}: ${detail}${hint && ` (${hint})`}`);
    this.code = code;
    this.detail = detail;
    this.hint = hint;
    this.applied = applied;
    this.rejection = rejection;
  }
}

/** The state machine has rejected a write, and nothing has changed. */
export class RejectedError extends QuorateError {
  override name = "RejectedError";
  /** The instance's `state` and `allowed` events, a guard's `error_code`, a transaction's `step`. */
  declare readonly rejection: Schemas["Rejected"];

  /** A `ConflictError` or a `NotFoundError` is also a `RejectedError` if it has a `rejection`. */
  static override [Symbol.hasInstance](value: unknown): boolean {
    // biome-ignore lint/complexity/noThisInStatic: subclasses inherit this method
    if (this !== RejectedError) return Function.prototype[Symbol.hasInstance].call(this, value);
    return value instanceof QuorateError && value.rejection !== undefined;
  }
}

/** The instance differs from `expect`, or an id, a key or a version is already in use. */
export class ConflictError extends QuorateError {
  override name = "ConflictError";
}

/** An instance with this id exists. */
export class AlreadyExistsError extends ConflictError {
  override name = "AlreadyExistsError";
  declare readonly rejection: Schemas["Rejected"];
}

/** The lease has ended, so the task may belong to another worker. */
export class LeaseLostError extends RejectedError {
  override name = "LeaseLostError";
}

/** There is no such machine, instance, stream or task. Reads and writes both throw this. */
export class NotFoundError extends QuorateError {
  override name = "NotFoundError";
}

/** The credentials are invalid, or lack a role. */
export class AccessDeniedError extends QuorateError {
  override name = "AccessDeniedError";
}

/** No node could serve the call before its timeout. A later call may succeed; see `applied`. */
export class UnavailableError extends QuorateError {
  override name = "UnavailableError";
}

/** The data or the cursor is no longer retained, or is from before a restore. */
export class CompactedError extends QuorateError {
  override name = "CompactedError";
}

/** A definition is invalid. The message shows each error with its source location. */
export class InvalidDefinitionError extends QuorateError {
  override name = "InvalidDefinitionError";
  readonly errors: Schemas["DefinitionError"][];

  constructor(fields: ErrorFields) {
    super(fields);
    this.errors = fields.errors ?? [];
    this.message += this.errors.map((error) => `\n${error.rendered}`).join("");
  }
}

/**
 * Some lines of a batch were rejected or have failed. `code` is that of the first such line.
 * `applied` is `unknown` if it is so for any line, and otherwise `yes` if any line was applied.
 */
export class BatchError extends QuorateError {
  override name = "BatchError";
  /** The result of every line, in order. */
  readonly results: LineResult[];

  constructor(results: LineResult[], first: Failure) {
    const failed = results.filter(isFailure);
    const some = (applied: string) => failed.some((one) => !one.outcome && one.applied === applied);
    const count = `${failed.length} of ${results.length} lines failed`;
    const anyApplied = some("yes") || failed.length < results.length;
    super({
      code: first.code,
      detail: `${count}, first at index ${results.indexOf(first)}: ${first.detail}`,
      hint: "`results` has the result of each line",
      applied: some("unknown") ? "unknown" : anyApplied ? "yes" : "no",
    });
    this.results = results;
  }
}

/** A rejection or an error, as the server sends it. */
export type Failure = Schemas["Outcome_rejected"] | LineError;

export function isFailure(result: LineResult): result is Failure {
  return !result.outcome || result.outcome === "rejected";
}

const TRANSIENT: ReadonlySet<string> = new Set([
  "disk_full",
  "instance_busy",
  "internal",
  "no_leader",
  "no_response",
  "not_ready",
  "overloaded",
  "removed",
  "stopping",
  "timed_out",
]);

/** Whether another node, or a later attempt, may succeed. */
export function isTransient(error: { code: string; applied: string }): boolean {
  return error.applied !== "yes" && TRANSIENT.has(error.code);
}

/** Whether the other nodes would give the same error, because they forward to the same leader. */
export function needsBackoff({ code }: { code: string }): boolean {
  return code === "overloaded" || code === "instance_busy";
}

/** Whether a line of a batch has a transient error. */
export function isTransientResult(result: LineResult | undefined): result is LineError {
  return result !== undefined && !result.outcome && isTransient(result);
}

const CLASSES: ReadonlyMap<string, typeof QuorateError> = new Map([
  ["machine_not_found", NotFoundError],
  ["instance_not_found", NotFoundError],
  ["stream_not_found", NotFoundError],
  ["task_not_found", NotFoundError],
  ["unauthenticated", AccessDeniedError],
  ["forbidden", AccessDeniedError],
  ["version_conflict", ConflictError],
  ["idempotency_conflict", ConflictError],
  ["compacted", CompactedError],
  ["invalid_definition", InvalidDefinitionError],
]);

const REJECTIONS: ReadonlyMap<string, typeof QuorateError> = new Map([
  ["machine_not_found", NotFoundError],
  ["instance_not_found", NotFoundError],
  ["stream_not_found", NotFoundError],
  ["task_not_found", NotFoundError],
  ["already_exists", AlreadyExistsError],
  ["conflict", ConflictError],
  ["idempotency_conflict", ConflictError],
  ["lease_lost", LeaseLostError],
]);

/** Returns an instance of the class for this error or rejection. */
export function toError(from: Schemas["Rejected"] | (ErrorFields & { outcome?: never })) {
  if (from.outcome) {
    const { code, detail } = from;
    return new (REJECTIONS.get(code) ?? RejectedError)({
      code,
      detail,
      applied: "no",
      rejection: from,
    });
  }
  return new (CLASSES.get(from.code) ?? (isTransient(from) ? UnavailableError : QuorateError))(
    from,
  );
}

/** The error to report if an earlier attempt may have been applied. */
export function afterUnknown(error: QuorateError): QuorateError {
  if (error.applied !== "no") return error;
  return toError({
    code: error.code,
    detail: `an earlier attempt may have been applied (last error: ${error.detail})`,
    // No retry helps with a cursor that a restore has invalidated.
    hint: error.code === "compacted" ? error.hint : "read the state, or retry with the same key",
    applied: "unknown",
    errors: error instanceof InvalidDefinitionError ? error.errors : undefined,
  });
}

export function noResponse(detail: string, applied: "no" | "unknown"): QuorateError {
  return toError({ code: "no_response", detail, applied });
}

export function noResponseWithin(timeoutMs: number): QuorateError {
  return noResponse(`no node responded within ${Math.round(timeoutMs)} ms`, "no");
}

export function queueIsFull(calls: number, bytes: number): QuorateError {
  return toError({
    code: "overloaded",
    detail: `the client already has ${calls} waiting calls, with ${bytes} bytes`,
    hint: "make fewer calls at a time, or raise `maxQueuedCalls`",
    applied: "no",
  });
}

export function invalidResponse(detail: string): QuorateError {
  return toError({ code: "invalid_response", detail, applied: "unknown" });
}

/** The language's errors, undici's for an invalid request, and Deno's for a missing permission. */
const PROGRAMMING_ERRORS = /^((Type|Reference|Range|Syntax|URI|InvalidArgument)Error|NotCapable)$/;

/** Whether an error comes from faulty code rather than from the network, so that no retry helps. */
export function isProgrammingError(error: unknown): boolean {
  // `instanceof` would miss the errors of another realm, such as a test runner's sandbox.
  return PROGRAMMING_ERRORS.test((error as Error | undefined)?.name ?? "");
}

/** The message of anything that can be thrown. */
export function messageOf(error: unknown): string {
  try {
    return error instanceof Error ? String(error.message || error.name) : String(error);
  } catch {
    return "unknown error";
  }
}
