// The entry point for browsers, and for any runtime with `fetch`. Node's is node/index.ts.

export {
  type AndWaitOptions,
  type BatchOptions,
  type BulkOptions,
  Client,
  type ClientOptions,
  type EventsOptions,
  type Filter,
  type ListAndWatchOptions,
  type ListOptions,
  type ProposeOptions,
  type WaitOptions,
  type WatchOptions,
} from "./client.js";
export {
  AccessDeniedError,
  AlreadyExistsError,
  BatchError,
  CompactedError,
  ConflictError,
  InvalidDefinitionError,
  LeaseLostError,
  NotFoundError,
  QuorateError,
  RejectedError,
  UnavailableError,
} from "./errors.js";
export type { Cluster } from "./operations/cluster.js";
export type {
  IncidentListOptions,
  Incidents,
  RepairOptions,
} from "./operations/incidents.js";
export type { BulkJob, JobOptions, Jobs, JobWaitOptions } from "./operations/jobs.js";
export type { Machines } from "./operations/machines.js";
export type { Node, ProbeOptions } from "./operations/node.js";
export type { Principals } from "./operations/principals.js";
export type { StreamOptions, StreamPageOptions, StreamReader } from "./operations/stream.js";
export type { PollOptions, Tasks } from "./operations/tasks.js";
export type { Watch } from "./operations/watch.js";
export { Outbox, type Queryable } from "./outbox.js";
export { inState } from "./state.js";
export type {
  Appended,
  CallOptions,
  Change,
  Count,
  Created,
  ErrorCode,
  EventName,
  Expect,
  HistoryRecord,
  Instance,
  InstanceSummary,
  JsonObject,
  Line,
  LineError,
  LineResult,
  Machine,
  MachineRef,
  MachineTypes,
  Params,
  Proposed,
  ReadOptions,
  Schemas,
  StateName,
  Step,
  StreamName,
  StreamPage,
  StreamRecord,
  StreamTypes,
  TaskName,
  TaskTypes,
  WaitOutcome,
  WriteOptions,
} from "./types.js";
export { type Handler, PermanentError, Release, type Task, TaskError } from "./worker/task.js";
export type { Worker, WorkerOptions } from "./worker/worker.js";
