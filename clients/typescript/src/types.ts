// The types of the HTTP API, narrowed to what a machine declares.

import type { components } from "./openapi.js";

/** The schemas of the OpenAPI document, by name. Fields have the names of the HTTP API. */
export type Schemas = components["schemas"];

/** A JSON object. */
export type JsonObject = Record<string, unknown>;

type Param = string | number | boolean | Date;

/**
 * The values of the `$name`s in `where`. Read a `Date` as `timestamp($name)`, and a text such as
 * `90s` as `duration($name)`. A value that is `undefined` or `null` throws `TypeError`.
 */
export type Params = Readonly<Record<string, Param | readonly Param[]>>;

/** The types that `quorate codegen` generates for a machine. This base type matches any machine. */
export type MachineTypes = {
  /** The states that an instance can be in. A leaf of a region appears as `${leaf},${string}`. */
  state: string;
  /** The states that contain other states. */
  parent: string;
  /** The data of each event. */
  events: Record<string, JsonObject>;
  /** The context of an instance. */
  context: JsonObject;
  /** The context of a new instance, in which fields with a default are optional. */
  input: JsonObject;
  /** The input and the output of each task. */
  tasks: Record<string, TaskTypes>;
  /** The items of each stream. */
  streams?: StreamTypes;
};

/**
 * By the name of a stream, an `item` as it is read, and the `input` of an append, in which fields
 * with a default are optional.
 */
export type StreamTypes = Record<string, { item: unknown; input: unknown }>;

/** The streams of a machine. */
export type StreamsOf<T extends MachineTypes> = T extends { streams: infer S extends StreamTypes }
  ? S
  : StreamTypes;

/** The name of one of a machine's streams. */
export type StreamName<T extends MachineTypes> = keyof StreamsOf<T> & string;

/**
 * A record of a stream: either an `item`, or an `attempt` that appended items and how it `ended`.
 */
export type StreamRecord<Item = unknown> = Omit<Schemas["StreamRecord"], "item" | "ended"> &
  (
    | { item: Item; ended?: undefined }
    | { item?: undefined; ended: Schemas["AttemptEnd"]; attempt: Schemas["StreamAttempt"] }
  );

/** Consecutive records of a stream. */
export type StreamPage<Item = unknown> = Omit<Schemas["StreamPage"], "records"> & {
  records: StreamRecord<Item>[];
};

/** The result of an append. */
export type Appended = Schemas["Outcome_appended"];

/** The input and output types of a task's handler. */
export type TaskTypes = { input: JsonObject; output: unknown };

/** The name of a machine, with its types. `quorate codegen --lang typescript` generates one. */
export interface Machine<T extends MachineTypes = MachineTypes> {
  readonly name: string;
  /** Only for the type checker; always undefined. */
  readonly types?: T;
}

/** A generated machine, or the name of a machine if it needs no types. */
export type MachineRef<T extends MachineTypes = MachineTypes> = Machine<T> | string;

/** The name of one of a machine's events. */
export type EventName<T extends MachineTypes> = keyof T["events"] & string;

/** The name of one of a machine's tasks. */
export type TaskName<T extends MachineTypes> = keyof T["tasks"] & string;

/** The paths of the leaves in the type `S` of an instance's `state`. */
export type Leaf<S> = S extends `${infer First},${infer Rest}`
  ? First | (string extends Rest ? never : Leaf<Rest>)
  : S;

/** A state in a filter, where a parent also matches its descendants. */
export type StateName<T extends MachineTypes> = Leaf<T["state"]> | T["parent"];

/** Replaces the states and the context in each member of the union `W` with those of a machine. */
type Typed<W, T extends MachineTypes> = {
  [K in keyof W]: K extends "state" | "from" | "to"
    ? T["state"] | Extract<W[K], null | undefined>
    : K extends "context"
      ? T["context"] | Extract<W[K], null | undefined>
      : W[K];
};

/** The members of a union of outcomes that do not throw. */
export type Accepted<W> = Exclude<W, { outcome: "rejected" }>;

/** The result of a creation. */
export type Created<T extends MachineTypes = MachineTypes> = Typed<Schemas["Outcome_created"], T>;

/** The result of a proposal: its `outcome` is `committed`, `ignored` or `deferred`. */
export type Proposed<T extends MachineTypes = MachineTypes> = Typed<
  Schemas["ProposalResponse_committed" | "ProposalResponse_ignored" | "ProposalResponse_deferred"],
  T
>;

/** An instance of a machine. */
export type Instance<T extends MachineTypes = MachineTypes> = Typed<Schemas["Instance"], T>;

/** An instance in a list. */
export type InstanceSummary<T extends MachineTypes = MachineTypes> = Typed<
  Schemas["InstanceSummary"],
  T
>;

/** The number of instances in each state. */
export type Count<T extends MachineTypes = MachineTypes> = Omit<Schemas["Count"], "states"> & {
  states: Record<Leaf<T["state"]>, number>;
};

/** A record in the history of an instance. Its `outcome` says which kind it is. */
export type HistoryRecord<T extends MachineTypes = MachineTypes> = Typed<
  Schemas["HistoryRecord"],
  T
>;

/** An event of the feed. Its `outcome` says which kind it is. */
export type Change<T extends MachineTypes = MachineTypes> = WithId<Typed<Schemas["Event"], T>>;

/** Only the events that can concern a whole machine may lack an `id`. */
type WithId<E> = E extends {
  outcome: "created" | "committed" | "timed_out" | "forced" | "migrated" | "incident";
}
  ? E & { id: string }
  : E;

/** The result of `wait`: its `outcome` is `reached`, `ended`, `deleted`, `incident` or `timed_out`. */
export type WaitOutcome<T extends MachineTypes = MachineTypes> = Typed<Schemas["WaitOutcome"], T>;

/** Preconditions of a proposal. It is rejected unless the instance meets all of them. */
export type Expect<T extends MachineTypes = MachineTypes> = Omit<Schemas["Expect"], "state"> & {
  /** A state that must be active. */
  state?: StateName<T> | T["state"] | null | undefined;
};

/** The property `K`, which is optional if `V` has no required field. */
export type Field<K extends string, V> =
  Record<never, never> extends V ? { [_ in K]?: V | undefined } : { [_ in K]: V };

/** A last parameter, which is optional if `O` has no required field. */
export type OptionsParameter<O> = Record<never, never> extends O ? [options?: O] : [options: O];

/** The options of every call. */
export interface CallOptions {
  /** Cancels the call, which then throws the signal's reason. A write may still be applied. */
  signal?: AbortSignal | undefined;
  /** How long to keep trying, in milliseconds. Overrides the client's `timeoutMs`. */
  timeoutMs?: number | undefined;
  /** A W3C `traceparent`. Defaults to that of the active OpenTelemetry context, if any. */
  traceparent?: string | undefined;
  /** W3C baggage, as `key=value,...`. Has the same default as `traceparent`. */
  baggage?: string | undefined;
}

/** The options of every read. */
export interface ReadOptions extends CallOptions {
  /**
   * `stale` reads the state of one node without contacting the leader, and may miss recent writes.
   */
  consistency?: "linearizable" | "lease" | "stale" | undefined;
}

/** The options of every write. */
export interface WriteOptions extends CallOptions {
  /**
   * The idempotency key, of 1 to 64 visible ASCII characters. Defaults to a random one; pass your
   * own if your program may repeat the call.
   */
  key?: string | undefined;
  /** Instead of `key`, a request number in a session: `SESSION:SEQUENCE[:ACKNOWLEDGED]`. */
  request?: string | undefined;
  /**
   * If you repeat a call with the same `key`, the milliseconds since the first call that may have
   * been applied.
   */
  ageMs?: number | undefined;
  /** The user or service behind the write, for the history. Overrides the client's `actor`. */
  actor?: string | undefined;
}

/** The fields that proposals have in common. */
export interface ProposalFields<T extends MachineTypes> {
  expect?: Expect<T> | undefined;
  /** Creates the instance first, with `context`, if it does not exist. */
  create?: boolean | undefined;
  context?: T["input"] | undefined;
}

/** The fields of a creation. */
export type CreationFields<T extends MachineTypes> = Field<"context", T["input"]> & {
  /** Defaults to a random id. */
  id?: string | undefined;
  /** Operators only: the state in which an imported instance starts. */
  state?: T["state"] | Leaf<T["state"]> | undefined;
  /** With `state`: when it was created, in Unix milliseconds. */
  created_ms?: number | undefined;
  /** With `state`: when it entered that state. Its timers count from then. */
  entered_ms?: number | undefined;
  /** With `state`: imports it even if a timer fires immediately. */
  allow_overdue?: boolean | undefined;
  /** With `state`: imports it even if it is past a step with `undo`. */
  skip_undo?: boolean | undefined;
};

/** Any one event of a machine, with its data. */
export type EventWithData<T extends MachineTypes> = {
  [E in EventName<T>]: { event: E; to?: never } & Field<"data", T["events"][E]>;
}[EventName<T>];

type TypesOf<M> = M extends Machine<infer T> ? T : MachineTypes;

/** An append to any one stream of a machine. */
type Append<T extends MachineTypes> = {
  [S in StreamName<T>]: { stream: S; items: readonly StreamsOf<T>[S]["input"][] };
}[StreamName<T>] & { id: string; lease?: string | undefined; event?: never; to?: never };

type Action<T extends MachineTypes> =
  | (CreationFields<T> & { event?: never; to?: never; stream?: never })
  | Append<T>
  | (ProposalFields<T> & { id: string } & EventWithData<T>)
  | (ProposalFields<T> & { id: string; to: StateName<T>; event?: never; data?: JsonObject });

/** Completes the task that a lease names. */
type Completion<T extends MachineTypes> = {
  complete: { lease: string; output?: T["tasks"][TaskName<T>]["output"] };
  event?: never;
  to?: never;
};

/**
 * A step of a transaction. With `event` or `to` it is a proposal, with `complete` it completes a
 * task, with `stream` it appends, and otherwise it is a creation.
 */
export type Step<M = string> = { machine: M } & (Action<TypesOf<M>> | Completion<TypesOf<M>>);

/** A line of a batch: a proposal, an append or a creation. It may have a key or request number. */
export type Line<M = string> = { machine: M } & Action<TypesOf<M>> &
  Pick<WriteOptions, "key" | "request">;

/** Keeps names from widening to `string` in the result of a callback, such as that of `map`. */
export type KeepLiterals = readonly {
  event?: Name;
  to?: Name;
  stream?: Name;
  [field: string]: unknown;
}[];
type Name = "" | (string & {});

/** The result of a line of a batch. One without an `outcome` is an error. */
export type LineResult = Schemas["Outcome"] | LineError;

/** The error of a line of a batch. */
export interface LineError {
  outcome?: never;
  code: ErrorCode;
  detail: string;
  hint: string;
  applied: Schemas["WasApplied"];
}

/**
 * The code of an error or a rejection. `no_response` and `invalid_response` come from the client.
 * A newer server may send codes that are not listed.
 */
export type ErrorCode =
  | Exclude<Schemas["ProblemCode" | "RejectionCode"], "other">
  | "no_response"
  | "invalid_response"
  | (string & {});

/** Returns the name of a machine. */
export function nameOf(machine: MachineRef): string {
  return typeof machine === "string" ? machine : machine.name;
}
