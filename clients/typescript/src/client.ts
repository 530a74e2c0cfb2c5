import { BatchError, isFailure, QuorateError } from "./errors.js";
import { type AnyStep, isRepeatable, proposeAll, toMutation } from "./operations/batch.js";
import { Cluster } from "./operations/cluster.js";
import { Incidents } from "./operations/incidents.js";
import { type BulkJob, type JobOptions, Jobs, runJob } from "./operations/jobs.js";
import { Machines } from "./operations/machines.js";
import { Node } from "./operations/node.js";
import { Principals } from "./operations/principals.js";
import {
  readPage,
  type StreamOptions,
  type StreamPageOptions,
  StreamReader,
} from "./operations/stream.js";
import { Tasks } from "./operations/tasks.js";
import { type Watch, watch } from "./operations/watch.js";
import { Reads } from "./sharing/reads.js";
import { type Goal, Waits } from "./sharing/waits.js";
import { encodeAppend, Writes } from "./sharing/writes.js";
import { Api, checkName, keyed, path, split } from "./transport/api.js";
import { Endpoints } from "./transport/endpoints.js";
import { type Fetch, fetchHttp, type Http } from "./transport/http.js";
import { Transport } from "./transport/transport.js";
import {
  type Accepted,
  type Appended,
  type CallOptions,
  type Change,
  type Count,
  type Created,
  type CreationFields,
  type EventName,
  type EventWithData,
  type Field,
  type HistoryRecord,
  type Instance,
  type InstanceSummary,
  type JsonObject,
  type KeepLiterals,
  type Line,
  type LineResult,
  type MachineRef,
  type MachineTypes,
  nameOf,
  type OptionsParameter,
  type Params,
  type ProposalFields,
  type Proposed,
  type ReadOptions,
  type Schemas,
  type StateName,
  type Step,
  type StreamName,
  type StreamPage,
  type StreamsOf,
  type WaitOutcome,
  type WriteOptions,
} from "./types.js";
import { checkDuration, type Reviver, randomId, refuseUnknown, sleep } from "./util.js";
import { openAppends } from "./worker/appends.js";
import { Dispatcher } from "./worker/dispatcher.js";
import { Worker, type WorkerOptions } from "./worker/worker.js";

/** A transaction that completes a task is sent again after these errors, and this pause. */
const COMPLETION_RETRY_CODES = ["instance_busy", "machine_suspended"];
const COMPLETION_PAUSE_MS = 500;

/** The settings of a client. Node, Deno and Bun read the defaults from the environment. */
export interface ClientOptions {
  /**
   * The nodes, each as `HOST[:PORT]` or a URL, in a list or separated by commas. Defaults to
   * `QUORATE_ENDPOINTS`, and then to `127.0.0.1:7480`; in a browser, to the origin of the page.
   */
  endpoints?: string | readonly string[] | undefined;
  /** A bearer token. Defaults to `QUORATE_TOKEN`. It is never sent to another host without TLS. */
  token?: string | undefined;
  /**
   * Enables TLS with the files in this directory: `ca.crt` and, for a client certificate, `tls.crt`
   * and `tls.key`. They are reloaded when they change. Defaults to `QUORATE_CERTS`. Browsers and
   * Cloudflare Workers refuse this option.
   */
  certs?: string | undefined;
  /**
   * The name of the cluster. In any other cluster, calls fail with the code `wrong_cluster`, and
   * have no effect. Defaults to `QUORATE_EXPECT_CLUSTER`.
   */
  expectCluster?: string | undefined;
  /** How long a call keeps trying, in milliseconds. Defaults to `QUORATE_TIMEOUT`, or 30 s. */
  timeoutMs?: number | undefined;
  /** The user or service behind this client's writes, for histories, in ASCII. */
  actor?: string | undefined;
  /**
   * The maximum number of queued calls; 65,536 by default, and never more than 64 MiB. A call
   * beyond that fails immediately with the code `overloaded`. Writes, the reads of each
   * consistency, and open waits are counted separately.
   */
  maxQueuedCalls?: number | undefined;
  /** Sends all requests with this function, for example to use a proxy. */
  fetch?: Fetch | undefined;
  /**
   * Passed to `JSON.parse` for responses and watched events, for example to keep integers beyond
   * 2^53 exact. It must leave other values as they are.
   */
  reviver?: Reviver | undefined;
}

/** What differs between runtimes. Only the package's entry points set it. */
interface Runtime {
  /** Returns the default name of a worker. In Deno, this needs a permission. */
  hostname(): string;
  /** The maximum number of requests that each of the two long lanes of waits may keep open. */
  maxLongWaitRequests: number;
  http(certs: string | undefined): Http;
}

const WEB: Runtime = {
  hostname: () => "web",
  // A browser has six HTTP/1.1 connections to a host, and other calls need some of them.
  maxLongWaitRequests: 1,
  http(certs) {
    if (certs !== undefined) throw new TypeError("the option `certs` needs Node, Deno or Bun");
    return fetchHttp((url, init) => globalThis.fetch(url, init));
  },
};

/**
 * Returns a function that gives each call its queue: the same one, or in Cloudflare Workers a new
 * one. workerd cancels the I/O and the timers of an incoming request when that ends, which would
 * block the calls of other incoming requests in the same queue forever.
 */
function shared<Queue>(create: () => Queue): () => Queue {
  if (globalThis.navigator?.userAgent === "Cloudflare-Workers") return create;
  const queue = create();
  return () => queue;
}

/** The options of `propose` and `proposeTo`. */
export interface ProposeOptions<T extends MachineTypes = MachineTypes>
  extends WriteOptions,
    ProposalFields<T> {
  /** Adds the proposal's steps through the cluster to the result, with timings. */
  explain?: boolean | undefined;
}

/** Selects instances of a machine. */
export interface Filter<T extends MachineTypes = MachineTypes> {
  /** The prefix of the id. */
  prefix?: string | undefined;
  state?: StateName<T> | undefined;
  /** An expression, such as `ctx.amount > $least`. Pass values in `params`, never in this text. */
  where?: string | undefined;
  /** The bound parameters of `where`, such as `{ least: 100 }`. */
  params?: Params | undefined;
  /** The minimum time in the current state, such as `90s` or `1h`. */
  older_than?: string | undefined;
}

/** The options of `list`. */
export interface ListOptions<T extends MachineTypes = MachineTypes> extends ReadOptions, Filter<T> {
  /**
   * Any order but `id` and `entered` needs an index. The default is the order of the index that
   * serves the filter: by id without a filter, and oldest first for `state` or `older_than`.
   */
  order_by?: `${"id" | "created" | "entered" | `ctx.${string}`}${"" | " desc"}` | undefined;
  /** Includes the context of each instance. */
  context?: boolean | undefined;
  /** The number of instances to fetch at a time, at most 1,000 (the default). */
  pageSize?: number | undefined;
}

/** The options of `listAndWatch`. `signal` also ends the watch. */
export type ListAndWatchOptions<T extends MachineTypes = MachineTypes> = Omit<
  ListOptions<T>,
  "older_than" | "context" | "consistency"
>;

/** The options of `wait`. */
export interface WaitOptions<T extends MachineTypes = MachineTypes> extends CallOptions {
  /** Defaults to all final states without `error`. */
  states?: readonly StateName<T>[] | undefined;
  /** How long to wait, in milliseconds. There is no limit by default. */
  waitMs?: number | undefined;
  /** Makes earlier changes count too: from a position, a UTC time, or the `etag` of a write. */
  from?: string | undefined;
  /** Keeps waiting although the instance or one of its descendants has an incident. */
  ignore_incidents?: boolean | undefined;
}

/** What `createAndWait` and `proposeAndWait` add to the options of their write. */
export type AndWaitOptions<T extends MachineTypes = MachineTypes> = Pick<
  WaitOptions<T>,
  "states" | "waitMs" | "ignore_incidents"
>;

/** The options that `watch` and `events` share. */
interface FeedOptions<T extends MachineTypes> extends CallOptions {
  machine?: MachineRef<T> | undefined;
  id?: string | undefined;
  /** The state after the change. */
  state?: NoInfer<StateName<T>> | undefined;
  /** Only the events about incidents. It cannot be combined with `state`. */
  incidents?: boolean | undefined;
}

/**
 * The options of `watch`. `signal` also ends the watch.
 *
 * `prefix`, `where` and `params` select the changes after which the instance matches; `where` can
 * read only `ctx`, `id` and the state. These options and `departures` need `machine`, and leave out the
 * events about incidents and definitions.
 */
export interface WatchOptions<T extends MachineTypes = MachineTypes>
  extends FeedOptions<T>,
    Pick<Filter, "prefix" | "where" | "params"> {
  /** Adds each change with which an instance stops matching. It has `departed`, and no context. */
  departures?: boolean | undefined;
  /** With `false`, changes have no `context`, which can be much larger than the change. */
  context?: boolean | undefined;
  /** A position, `oldest`, or a UTC time such as `2026-01-31T08:00:00Z`. Defaults to now. */
  from?: string | undefined;
}

/** The options of `events`. */
export interface EventsOptions<T extends MachineTypes = MachineTypes> extends FeedOptions<T> {
  /** The maximum number of events to return: 1 to 1,000. Defaults to 100. */
  limit?: number | undefined;
}

/** The options of `proposeAll`. The timeout applies to each request of up to 1,000 lines. */
export interface BatchOptions extends Omit<WriteOptions, "key" | "request"> {
  /** With `false`, failed lines do not throw `BatchError`, and you must check each result. */
  throwOnFailure?: boolean | undefined;
}

/** The options of `bulk`: a filter or `all`, and one of `event`, `to` and `delete`. */
export type BulkOptions<T extends MachineTypes = MachineTypes> = JobOptions &
  Filter<T> &
  Pick<Schemas["Bulk"], "all" | "force" | "skip_undo" | "purge"> &
  (EventWithData<T> | { to: StateName<T>; data?: JsonObject } | { delete: true });

/**
 * A client for a Quorate cluster. It does not need to be closed, and one is enough for a program.
 *
 * Calls fail over between nodes until they succeed or time out. Writes have an idempotency key, so
 * they are applied at most once. Errors and rejections throw a `QuorateError`.
 *
 * Concurrent creations, proposals, appends, reads of instances and waits share requests, except in
 * Cloudflare Workers. They have no order among each other, and each has its own result.
 *
 * @example
 * const client = new Client({ endpoints: "127.0.0.1:7480" });
 * const { id } = await client.create("lifecycle");
 * await client.propose("lifecycle", id, "start");
 */
export class Client {
  readonly machines: Machines;
  readonly tasks: Tasks;
  readonly incidents: Incidents;
  /** Bulk jobs. */
  readonly jobs: Jobs;
  readonly cluster: Cluster;
  readonly node: Node;
  readonly principals: Principals;
  readonly #api: Api;
  readonly #writes: () => Writes;
  readonly #reads: () => Reads;
  readonly #waits: () => Waits;
  readonly #hostname: () => string;

  /** Throws `TypeError` if a setting is invalid. It does not connect yet. */
  constructor(options: ClientOptions = {}, runtime: Runtime = WEB) {
    if (typeof options !== "object") throw new TypeError("expected options, such as { endpoints }");
    const {
      endpoints,
      token,
      certs,
      expectCluster,
      timeoutMs = 30_000,
      maxQueuedCalls = 65_536,
      actor,
      fetch,
      reviver,
      ...rest
    } = options;
    refuseUnknown(rest);
    if (!Number.isInteger(maxQueuedCalls) || maxQueuedCalls < 1) {
      throw new TypeError(`maxQueuedCalls must be a positive integer, not ${maxQueuedCalls}`);
    }
    const http = runtime.http(certs);
    if (token !== undefined && !/^[!-~]+$/.test(token)) {
      throw new TypeError("invalid token: must be printable ASCII without spaces");
    }
    if (expectCluster && !/^[\w.-]{1,63}$/.test(expectCluster)) {
      const rule = "use 1 to 63 ASCII letters, digits, `.`, `_` or `-`";
      throw new TypeError(`invalid cluster name "${expectCluster}": ${rule}`);
    }
    const addresses = endpoints ?? globalThis.location?.origin ?? "127.0.0.1:7480";
    const transport = new Transport({
      endpoints: new Endpoints(addresses, token !== undefined),
      http: fetch ? fetchHttp(fetch) : http,
      timeoutMs: checkDuration("timeoutMs", timeoutMs),
      token,
      expectCluster,
      actor,
      reviver,
    });
    this.#api = new Api(transport);
    this.#writes = shared(() => new Writes(this.#api, maxQueuedCalls));
    this.#reads = shared(() => new Reads(this.#api, maxQueuedCalls));
    this.#waits = shared(() => new Waits(transport, maxQueuedCalls, runtime.maxLongWaitRequests));
    this.#hostname = runtime.hostname;
    this.machines = new Machines(this.#api);
    this.tasks = new Tasks(this.#api);
    this.incidents = new Incidents(this.#api);
    this.jobs = new Jobs(this.#api);
    this.cluster = new Cluster(this.#api);
    this.node = new Node(this.#api);
    this.principals = new Principals(this.#api);
  }

  /**
   * Uploads a definition: TOML text, or an object. Uploading the same one again has no effect.
   * Throws `InvalidDefinitionError` if it has errors.
   */
  async apply(machine: MachineRef, definition: string | JsonObject, options: WriteOptions = {}) {
    const content =
      typeof definition === "string"
        ? { body: definition, contentType: "application/toml" }
        : { body: JSON.stringify(definition) };
    return this.#api.send<Schemas["DefinitionApplied"]>(
      { method: "PUT", path: path`/v1/machines/${machine}`, ...content },
      keyed(options),
    );
  }

  /**
   * Applies definitions atomically: all of them, or none. Each is TOML or JSON text, or an object.
   * Throws an error with the code `refused` if they would break a version in use.
   */
  async applyAll(
    definitions: readonly (string | JsonObject)[],
    options: WriteOptions & {
      /** Applies them despite `breaks`. Incompatible work then becomes an incident. */
      force?: boolean | undefined;
      /** Only returns the plan. Its `breaks` then do not throw. */
      dry_run?: boolean | undefined;
      /** Adds each superseded definition again, as the next version of its machine. */
      rollback?: boolean | undefined;
    } = {},
  ) {
    return this.#api.write<Schemas["Deployment"]>("POST", "/v1/deployments", options, {
      definitions: definitions.map((it) => (typeof it === "string" ? it : JSON.stringify(it))),
    });
  }

  /** Creates an instance, or enqueues a job. Throws `AlreadyExistsError` if the id exists. */
  create<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    ...options: OptionsParameter<WriteOptions & CreationFields<NoInfer<T>>>
  ): Promise<Created<T>>;
  async create(machine: MachineRef, options: WriteOptions & { id?: string | undefined } = {}) {
    return (await this.#writes().create(machine, options)) as Created;
  }

  /**
   * Creates an instance, and waits as `wait` does, without missing a state that it passes through.
   * Returns the outcome of the wait, with that of the creation as `write`. Another call with the
   * same `key` waits for the same instance.
   *
   * Throws as `create` does. An error of the wait has `applied: "yes"`, and `write`.
   *
   * @example
   * const job = await client.createAndWait("jobs", { context: { payload: "hello" } });
   * if (job.outcome === "reached") console.log(job.write.id, job.state);
   */
  createAndWait<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    ...options: OptionsParameter<
      WriteOptions & CreationFields<NoInfer<T>> & AndWaitOptions<NoInfer<T>>
    >
  ): Promise<WaitOutcome<T> & { write: Created<T> }>;
  async createAndWait(machine: MachineRef, options: WriteOptions & AndWaitOptions = {}) {
    const { forWrite, forWait } = splitWait(options);
    const write = await this.create(machine, forWrite);
    return this.#waitAfter(write, machine, write.id, forWait);
  }

  /**
   * Proposes an event. Throws `RejectedError` if the instance does not accept it.
   *
   * @example
   * await client.propose("order", "42", "pay", { data: { amount: 30 }, expect: { revision: 1 } });
   */
  propose<T extends MachineTypes = MachineTypes, E extends EventName<T> = EventName<T>>(
    machine: MachineRef<T>,
    id: string,
    event: E,
    ...options: OptionsParameter<NoInfer<ProposeOptions<T> & Field<"data", T["events"][E]>>>
  ): Promise<Proposed<T>>;
  async propose(machine: MachineRef, id: string, event: string, options: ProposeOptions = {}) {
    return (await this.#writes().propose(machine, id, "event", event, options)) as Proposed;
  }

  /**
   * Proposes an event, and waits as `wait` does, from the state to which the event has led. That is
   * later if the event is deferred. Earlier incidents are ignored. Returns the outcome of the wait,
   * with that of the proposal as `write`. Another call with the same `key` waits from the same change.
   *
   * Throws as `propose` does. An error of the wait has `applied: "yes"`, and `write`.
   */
  proposeAndWait<T extends MachineTypes = MachineTypes, E extends EventName<T> = EventName<T>>(
    machine: MachineRef<T>,
    id: string,
    event: E,
    ...options: OptionsParameter<
      NoInfer<ProposeOptions<T> & AndWaitOptions<T> & Field<"data", T["events"][E]>>
    >
  ): Promise<WaitOutcome<T> & { write: Proposed<T> }>;
  async proposeAndWait(
    machine: MachineRef,
    id: string,
    event: string,
    options: ProposeOptions & AndWaitOptions = {},
  ) {
    const { forWrite, forWait } = splitWait(options);
    const write = await this.propose(machine, id, event, forWrite);
    return this.#waitAfter(write, machine, id, forWait);
  }

  /**
   * Proposes the event that leads to the state `to`. With `force`, which is a reason, an operator
   * can set a state that no transition leads to. That also needs `skip_undo` if the effects in the
   * undo log might then be neither committed nor undone.
   */
  async proposeTo<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    id: string,
    to: NoInfer<StateName<T>>,
    options: NoInfer<ProposeOptions<T>> & {
      data?: JsonObject;
      force?: string;
      skip_undo?: boolean;
    } = {},
  ): Promise<Proposed<T>> {
    return (await this.#writes().propose(machine, id, "to", to, options)) as Proposed<T>;
  }

  /**
   * Sends a signed proposal: the JSON `text` that "Signed proposals" in the HTTP guide describes,
   * and the Ed25519 `signature` of its bytes in hex.
   */
  async proposeSigned(
    { text, signature }: { text: string; signature: string },
    options: CallOptions = {},
  ): Promise<Proposed> {
    if (!/^[0-9a-f]{128}$/i.test(signature)) throw new TypeError("expected 128 hex digits");
    const { machine, id } = JSON.parse(text);
    const { transport } = this.#api;
    const { call: common, fields } = split(options);
    refuseUnknown(fields);
    const call = transport.begin(common);
    // The text names the signer, and has the idempotency key.
    delete call.headers["quorate-actor"];
    call.headers["quorate-signature"] = signature;
    const url = path`/v1/machines/${machine}/instances/${id}/proposals`;
    return transport.json<Proposed>(call, { method: "POST", path: url, body: text });
  }

  /**
   * Sends any number of creations and proposals, in as few requests as possible.
   * Lines for the same instance are applied in order. Returns one result per line.
   *
   * Throws `BatchError`, which has all results, if a line is rejected or fails. Throws another
   * error only if no line has received a response.
   */
  proposeAll<const M extends readonly MachineRef[]>(
    lines: { readonly [K in keyof M]: Line<M[K]> } & KeepLiterals,
    options?: BatchOptions,
  ): Promise<LineResult[]>;
  /** The same for any iterable, such as a generator. It is read in full before anything is sent. */
  proposeAll<M extends MachineRef>(
    lines: Iterable<Line<M>>,
    options?: BatchOptions,
  ): Promise<LineResult[]>;
  async proposeAll(lines: Iterable<unknown>, options: BatchOptions = {}): Promise<LineResult[]> {
    const { throwOnFailure = true, ...rest } = options;
    const { call, fields } = split(rest);
    refuseUnknown(fields);
    const steps = Array.from(lines) as AnyStep[];
    const results = await proposeAll(this.#api.transport, this.#writes().sessions, steps, call);
    const failure = throwOnFailure && results.find(isFailure);
    if (failure) throw new BatchError(results, failure);
    return results;
  }

  /**
   * Applies all steps or none, and returns their outcomes. If one is rejected, `rejection.step` of
   * the error is its index. If it completes a task, it waits for as long as a
   * machine is suspended or an instance is busy. The timeout then applies to each try.
   *
   * A completion first waits for the appends of its attempt.
   */
  async transact<const M extends readonly MachineRef[]>(
    steps: { readonly [K in keyof M]: Step<M[K]> } & KeepLiterals,
    options: WriteOptions = {},
  ): Promise<Accepted<Schemas["Outcome"]>[]> {
    const given = Array.from(steps) as AnyStep[];
    const body = { steps: given.map((step) => toMutation(step, isRepeatable(options))) };
    type Response = { steps: Accepted<Schemas["Outcome"]>[] };
    for (const step of body.steps) {
      const { complete } = step;
      const appends = complete && openAppends.get(complete.lease);
      if (!appends) continue;
      await appends.last;
      if (appends.failure) step.complete = { ...complete, append_failed: true };
    }
    // An error would fail an attempt whose work is done.
    const mayWait = given.some((step) => step.complete != null);
    for (;;) {
      try {
        return (await this.#api.write<Response>("POST", "/v1/transactions", options, body)).steps;
      } catch (error) {
        const isRefused = error instanceof QuorateError && error.applied === "no";
        if (!(mayWait && isRefused && COMPLETION_RETRY_CODES.includes(error.code))) throw error;
      }
      await sleep(COMPLETION_PAUSE_MS, options.signal);
    }
  }

  /**
   * Starts a bulk job that proposes an event to, or deletes, all instances that match a filter, and
   * waits until it has ended. Rejections do not stop it: check `failed`.
   *
   * @example
   * const { changed, failed } = await client.bulk("order", { state: "Dead", event: "redrive" });
   */
  async bulk<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    options: NoInfer<BulkOptions<T>>,
  ): Promise<BulkJob> {
    return runJob(this.#api, path`/v1/machines/${machine}/bulk`, options);
  }

  /**
   * Deletes an instance in a final state, with its history. With `force`, which is a reason, an
   * operator can delete one in any state, and with `skip_undo` one whose undo log has entries. With
   * `etag`, it throws `ConflictError` if the instance has changed since it had that etag. With
   * `purge`, an operator also erases its events and data, even if it was deleted earlier.
   */
  async delete(
    machine: MachineRef,
    id: string,
    options: WriteOptions & {
      force?: string;
      skip_undo?: boolean;
      etag?: string;
      purge?: boolean;
    } = {},
  ) {
    const { force, ...rest } = options;
    const forced = force === undefined ? {} : { force: true, reason: force };
    const url = path`/v1/machines/${machine}/instances/${id}`;
    return this.#api.delete<Schemas["Deletion_Deleted"]>(url, { ...rest, ...forced });
  }

  /** Reads an instance. Throws `NotFoundError` if there is none. */
  async get<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    id: string,
    options: ReadOptions = {},
  ): Promise<Instance<T>> {
    return (await this.#reads().get(machine, id, options)) as Instance<T>;
  }

  /**
   * Reads any number of instances. Returns them in the order of `ids`, with `undefined` for each
   * that does not exist, and throws any other error. The timeout applies to each request of up to
   * 1,000 instances, and the list is not a snapshot.
   */
  async getMany<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    ids: Iterable<string>,
    options: ReadOptions = {},
  ): Promise<(Instance<T> | undefined)[]> {
    return (await this.#reads().getMany(machine, ids, options)) as (Instance<T> | undefined)[];
  }

  /** Yields the matching instances, with automatic pagination. The list is not a snapshot. */
  list<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    options: NoInfer<ListOptions<T>> & { context: true },
  ): AsyncGenerator<InstanceSummary<T> & { context: T["context"] }, void>;
  /** Yields the matching instances, with automatic pagination. The list is not a snapshot. */
  list<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    options?: NoInfer<ListOptions<T>>,
  ): AsyncGenerator<InstanceSummary<T>, void>;
  async *list<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    options: NoInfer<ListOptions<T>> = {},
  ): AsyncGenerator<InstanceSummary<T>, void> {
    for await (const page of this.#listPages(machine, options)) {
      yield* page.instances as InstanceSummary<T>[];
    }
  }

  /** Counts the instances of a machine, or those that match `where`, by state. */
  async count<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    options: ReadOptions & Pick<Filter, "where" | "params"> = {},
  ): Promise<Count<T>> {
    return this.#api.get<Count<T>>(path`/v1/machines/${machine}/count`, options);
  }

  /** Yields the history of an instance, oldest first. `from` is the first revision. */
  async *history<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    id: string,
    options: ReadOptions & { from?: number } = {},
  ): AsyncGenerator<HistoryRecord<T>, void> {
    const url = path`/v1/machines/${machine}/instances/${id}/history`;
    for (let next = {}; ; ) {
      const page = await this.#api.get<Schemas["HistoryPage"]>(url, options, next);
      yield* page.records as HistoryRecord<T>[];
      if (page.next == null) return;
      next = { from: page.next };
    }
  }

  /**
   * Appends items to a stream, all or none, without a transition: 1 to 1,000 items, of at most
   * 256 KiB of JSON each, and 512 KiB together. A handler calls `task.append` instead.
   *
   * Throws `RejectedError` if an item does not match the stream's schema, or the instance is in a
   * final state.
   */
  async append<T extends MachineTypes = MachineTypes, S extends StreamName<T> = StreamName<T>>(
    machine: MachineRef<T>,
    id: string,
    stream: S,
    items: NoInfer<readonly StreamsOf<T>[S]["input"][]>,
    options: WriteOptions & {
      /** For a custom worker: the lease of the attempt that the items belong to. */
      lease?: string | undefined;
    } = {},
  ): Promise<Appended> {
    const { call, fields } = split(options);
    const { lease, ...rest } = fields;
    refuseUnknown(rest);
    return this.#writes().append(machine, id, stream, encodeAppend(items, lease), call);
  }

  /**
   * Yields the records of a stream, and fails over to another node if necessary. With `follow`, it
   * continues until the stream ends, and the reader's `end` then gives the reason.
   *
   * @example
   * for await (const record of client.readStream("chat", "42", "tokens", { follow: true })) {
   *   console.log(record.ended ?? record.item);
   * }
   */
  readStream<T extends MachineTypes = MachineTypes, S extends StreamName<T> = StreamName<T>>(
    machine: MachineRef<T>,
    id: string,
    stream: S,
    options: StreamOptions = {},
  ): StreamReader<StreamsOf<T>[S]["item"]> {
    const url = path`/v1/machines/${machine}/instances/${id}/streams/${stream}`;
    return new StreamReader(this.#api.transport, url, options);
  }

  /**
   * Reads one page of a stream.
   *
   * Throws `NotFoundError` if the stream does not exist or its instance has been deleted. Throws
   * `CompactedError` if the next record has expired, if the cursor is that of an earlier instance
   * with this id, or if a restore has undone records before it.
   */
  async readStreamPage<
    T extends MachineTypes = MachineTypes,
    S extends StreamName<T> = StreamName<T>,
  >(
    machine: MachineRef<T>,
    id: string,
    stream: S,
    options: StreamPageOptions = {},
  ): Promise<StreamPage<StreamsOf<T>[S]["item"]>> {
    const url = path`/v1/machines/${machine}/instances/${id}/streams/${stream}`;
    return readPage(this.#api.transport, url, options);
  }

  /** Yields the children and tasks that an instance has started, with their outcomes. */
  async *children(
    machine: MachineRef,
    id: string,
    options: ReadOptions & {
      /** Only the items of the invocation with this `number`. */
      invocation?: Schemas["Invocation"]["number"];
    } = {},
  ): AsyncGenerator<Schemas["InvocationItem"], void> {
    const url = path`/v1/machines/${machine}/instances/${id}/children`;
    for await (const page of this.#api.pages<Schemas["ChildList"]>(url, options)) yield* page.items;
  }

  /** Detaches a child, which keeps running. Its parent treats it as failed. Needs an operator. */
  async abandon(machine: MachineRef, id: string, options: WriteOptions = {}) {
    return this.#api.send<Schemas["Abandonment"]>(
      { method: "POST", path: path`/v1/machines/${machine}/instances/${id}/abandon` },
      keyed(options),
    );
  }

  /** Yields the whole history of each matching instance, in order of their ids. */
  async *histories<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    options: ReadOptions & NoInfer<Omit<Filter<T>, "older_than">> = {},
  ): AsyncGenerator<{ id: string; records: HistoryRecord<T>[] }, void> {
    const url = path`/v1/machines/${machine}/histories`;
    const read = { ...split(options).call, consistency: options.consistency };
    for await (const page of this.#api.pages<Schemas["HistoryList"]>(url, options)) {
      for (const { id, records: first, next } of page.histories) {
        const records = first as HistoryRecord<T>[];
        const rest = next == null ? [] : this.history(machine, id, { ...read, from: next });
        for await (const record of rest) records.push(record);
        yield { id, records };
      }
    }
  }

  /**
   * Waits until an instance is in one of some states, and returns its context at that moment, with
   * the `output` or the `error` of a final state. The wait ends early, with the outcome `incident`,
   * if the instance or a descendant has an incident. It continues across node failures, and throws
   * if no node has served it for the timeout.
   */
  async wait<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    id: string,
    options: NoInfer<WaitOptions<T>> = {},
  ): Promise<WaitOutcome<T>> {
    return (await this.#wait(machine, id, options)) as WaitOutcome<T>;
  }

  async #wait(
    machine: MachineRef,
    id: string,
    options: WaitOptions,
    ofWrite?: Pick<Goal, "incidents_from" | "deferred">,
  ) {
    const { call, fields } = split(options);
    const { states, waitMs = Number.POSITIVE_INFINITY, from, ignore_incidents, ...rest } = fields;
    refuseUnknown(rest);
    const goal = {
      machine: checkName(machine),
      id: checkName(id),
      states,
      ignore_incidents,
      from,
      waitMs: checkDuration("waitMs", waitMs),
      ...ofWrite,
    };
    return this.#waits().wait(goal, this.#api.transport.caller(call));
  }

  /**
   * Returns a worker for the tasks of a machine. Add handlers with `task`, and start it with `run`.
   *
   * @example
   * const worker = client.worker("mail", { concurrency: 20 });
   * worker.task("send", async (task) => console.log(task.input));
   * await worker.run();
   */
  worker<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    options: WorkerOptions = {},
  ): Worker<T> {
    const name = options.name ?? this.#hostname();
    const dispatcher = new Dispatcher(this.#api.transport, this.#writes(), { ...options, name });
    return new Worker(dispatcher, nameOf(machine));
  }

  /**
   * Watches the changes of all machines, or of those that match the options. The watch is connected
   * when the promise resolves, so it has every change that is made afterwards.
   *
   * @example
   * for await (const change of await client.watch({ machine: "order" })) console.log(change);
   */
  async watch<T extends MachineTypes = MachineTypes>(
    options: WatchOptions<T> = {},
  ): Promise<Watch<T>> {
    const { call, fields } = split(options);
    const filter = { ...fields, machine: options.machine && nameOf(options.machine) };
    return watch<T>(this.#api.transport, filter, call);
  }

  /**
   * Returns the newest changes that match the options, oldest first. Only the end of the feed is
   * searched. A watch from `position` continues the list without a gap or a repeat.
   */
  async events<T extends MachineTypes = MachineTypes>(
    options: EventsOptions<T> = {},
  ): Promise<{ events: Change<T>[]; position: string }> {
    const machine = options.machine && nameOf(options.machine);
    type Response = { events: Change<T>[]; position: string };
    return this.#api.get<Response>("/v1/events", options, { machine });
  }

  /**
   * Lists the matching instances with their contexts, and watches them from where the list began.
   * Apply the changes in order: remove the instance for one with `departed`, and upsert
   * it for any other. The first changes may repeat what the list already shows.
   */
  async listAndWatch<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    options: NoInfer<ListAndWatchOptions<T>> = {},
  ): Promise<{ instances: (InstanceSummary<T> & { context: T["context"] })[]; changes: Watch<T> }> {
    const rows = new Map<string, InstanceSummary<T> & { context: T["context"] }>();
    let from: string | undefined;
    for await (const page of this.#listPages(machine, { ...options, context: true })) {
      from ??= page.position ?? "oldest";
      for (const row of page.instances as (InstanceSummary<T> & { context: T["context"] })[]) {
        // An instance that has moved to a later page keeps only its later position.
        rows.delete(row.id);
        rows.set(row.id, row);
      }
    }
    const { order_by, pageSize, ...rest } = options;
    const { call, fields } = split(rest);
    const filter = { ...fields, machine: nameOf(machine), from, departures: true };
    const changes = await watch<T>(this.#api.transport, filter, call, new Set(rows.keys()));
    return { instances: [...rows.values()], changes };
  }

  /** Opens a session for the option `request`, and returns its id: 32 hex digits. */
  async openSession(options: CallOptions & { id?: string } = {}): Promise<string> {
    const { id = randomId(), ...rest } = options;
    const request = { method: "POST", path: "/v1/sessions", body: JSON.stringify({ id }) } as const;
    return (await this.#api.send<Schemas["SessionOpened"]>(request, rest)).id;
  }

  /**
   * Reads one page of `list`. It may be short or empty even though more follow; pass its `cursor`
   * with the same filter and order to read the next one.
   */
  async listPage(
    machine: MachineRef,
    { pageSize = 1000, ...rest }: ListOptions & { cursor?: string | undefined } = {},
  ): Promise<Schemas["ListPage"]> {
    const url = path`/v1/machines/${machine}/instances`;
    return this.#api.get<Schemas["ListPage"]>(url, rest, { limit: pageSize });
  }

  async #waitAfter<W extends Created | Proposed>(
    write: W,
    machine: MachineRef,
    id: string,
    options: WaitOptions,
  ) {
    const until = performance.now() + (options.waitMs ?? Number.POSITIVE_INFINITY);
    const since = (from: string) => {
      return { ...options, from, waitMs: Math.max(until - performance.now(), 0) };
    };
    try {
      let start: Schemas["Processed"] = write;
      if (write.outcome === "deferred") {
        const turn = await this.#wait(machine, id, since(write.etag), { deferred: write.sequence });
        if (turn.outcome !== "reached" || !turn.processed) return { ...turn, write };
        start = turn.processed;
      }
      const { etag, index } = start;
      return { ...(await this.#wait(machine, id, since(etag), { incidents_from: index })), write };
    } catch (error) {
      const isOwn = error instanceof QuorateError && error !== options.signal?.reason;
      throw isOwn ? Object.assign(error, { applied: "yes", write }) : error;
    }
  }

  #listPages(machine: MachineRef, { pageSize = 1000, ...rest }: ListOptions) {
    const options = { ...rest, limit: pageSize };
    return this.#api.pages<Schemas["ListPage"]>(path`/v1/machines/${machine}/instances`, options);
  }
}

/** Separates the options of a write from those of its wait, which must be checked before it. */
function splitWait<O extends WriteOptions & AndWaitOptions>(options: O) {
  const { call } = split(options);
  const { states, waitMs, ignore_incidents, ...forWrite } = options;
  if (waitMs !== undefined) checkDuration("waitMs", waitMs);
  if (states !== undefined && !Array.isArray(states))
    throw new TypeError("states must be an array");
  return { forWrite, forWait: { ...call, states, waitMs, ignore_incidents } };
}
