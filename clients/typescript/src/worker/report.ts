// Turns what a handler has returned or thrown into a report for the server.

import { messageOf } from "../errors.js";
import type { Schemas } from "../types.js";
import { byteLength, toJson } from "../util.js";
import type { Execution } from "./execution.js";
import { PermanentError, TaskError } from "./task.js";

/** Four times what a context can hold, and half of the largest request that a node reads by default. */
const MAX_REPORT_BYTES = 1 << 20;
/** The server keeps even less of a message or a stack. This only keeps the request small. */
const MAX_TEXT_CHARS = 16_384;
/** A chain of causes can be a cycle. */
const MAX_CAUSES = 5;
/** What JSON shows faithfully. The server decides whether it is a valid output. */
const JSON_TYPES = ["Object", "Undefined", "Null", "Array", "String", "Boolean"];

/** The outcome of an attempt. Each is serialized by itself, so a bad one cannot affect others. */
export class Report {
  readonly execution: Execution;
  readonly action: Schemas["Report"]["action"];
  readonly error: Schemas["TaskError"] | undefined;
  readonly bytes: number;
  readonly #json: string;

  constructor(execution: Execution, report: Schemas["Report"]) {
    this.execution = execution;
    this.action = report.action;
    this.error = report.action === "fail" ? report.error : undefined;
    this.#json = toJson(report);
    this.bytes = byteLength(this.#json);
  }

  /** Adds whether an append has failed, which is known only after the output is serialized. */
  get json(): string {
    if (!this.execution.appends?.failure || this.action === "release") return this.#json;
    return `${this.#json.slice(0, -1)},"append_failed":true}`;
  }
}

/** The report for a handler that has returned `value`. */
export function completion(execution: Execution, value: unknown): Report {
  const { lease } = execution.task;
  try {
    // A function or a `Response` would look like an empty output in JSON, and get the defaults.
    const type = Object.prototype.toString.call(value).slice("[object ".length, -1);
    const isJson = JSON_TYPES.includes(type) || Number.isFinite(value);
    if (!isJson && !(value as { toJSON?: unknown }).toJSON) {
      return invalidOutput(execution, `expected an object, found ${type}`);
    }
    const report = new Report(execution, { lease, action: "complete", output: value });
    if (report.bytes <= MAX_REPORT_BYTES) return report;
    const advice = "store the data elsewhere, and return a reference";
    return invalidOutput(execution, `it has ${report.bytes} bytes; ${advice}`);
  } catch (error) {
    return invalidOutput(execution, messageOf(error));
  }
}

/**
 * The work is done, so the server never retries a task with this code. It waits for an operator, or
 * completes if it declares no output.
 */
export function invalidOutput(execution: Execution, reason: string): Report {
  const error = { code: "output_invalid", message: clip(`the output cannot be sent: ${reason}`) };
  return new Report(execution, { lease: execution.task.lease, action: "fail", error });
}

/** The report for a handler that has thrown `thrown`. */
export function failure(execution: Execution, thrown: unknown): Report {
  const own = thrown instanceof TaskError ? thrown : undefined;
  const code = own?.code || classOf(thrown) || "error";
  return new Report(execution, {
    lease: execution.task.lease,
    action: "fail",
    error: {
      // The code `output_invalid` would tell the cluster that the work is done.
      code: code === "output_invalid" ? "handler_output_invalid" : clip(code),
      message: clip(messageOf(thrown)),
      stack: clip(stackOf(thrown)) || null,
    },
    permanent: thrown instanceof PermanentError,
    delay_ms: own?.delayMs ?? null,
  });
}

/** The report that gives a task back without using an attempt. */
export function release(execution: Execution, delayMs?: number): Report {
  const { lease } = execution.task;
  return new Report(execution, { lease, action: "release", delay_ms: delayMs ?? null });
}

/** The class of an error tells two bugs apart in the causes of incidents. */
function classOf(thrown: unknown): string | undefined {
  if (!(thrown instanceof Error)) return undefined;
  // A name that was set on purpose survives minifiers, but most subclasses only inherit theirs.
  const isNamed = Object.hasOwn(thrown, "name") || thrown instanceof DOMException;
  return String((!isNamed && thrown.constructor.name) || thrown.name);
}

function stackOf(thrown: unknown): string {
  const stacks: string[] = [];
  for (let error = thrown; error instanceof Error; error = error.cause) {
    if (stacks.push(String(error.stack ?? error.message)) > MAX_CAUSES) break;
  }
  return stacks.join("\nCaused by: ");
}

/** Half of a surrogate pair is not Unicode, so the server would refuse the request. */
function clip(text: string): string {
  return text.slice(0, MAX_TEXT_CHARS).replace(/\p{Surrogate}/gu, "\ufffd");
}
