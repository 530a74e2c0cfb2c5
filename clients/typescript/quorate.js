// A client for a Quorate cluster, with no dependencies or build step. Types are in quorate.d.ts.
//
// Calls fail over between nodes until they succeed or time out. Every write has an idempotency key,
// so it is applied at most once. If a node is silent for a second, the call is also sent to the next
// node and the first response wins. A rejection is returned, not thrown, except by `take`.

/**
 * A failed call. `applied` says whether any attempt took effect: "no", "unknown" or "yes".
 * For an invalid definition, `errors` lists the diagnostics.
 */
export class QuorateError extends Error {
  constructor(code, detail, hint = "", applied = "no", errors = []) {
    super([`${code}: ${detail}` + (hint ? ` (${hint})` : ""), ...errors.map((error) => error.rendered)].join("\n"));
    Object.assign(this, { name: "QuorateError", code, detail, hint, applied, errors });
  }
}

// Problems after which another node, or a later attempt, may succeed.
const TRANSIENT = new Set(["overloaded", "no_leader", "disk_full", "stopping", "not_ready", "removed", "timed_out", "internal"]);
const quoted = encodeURIComponent;
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
const newKey = () => globalThis.crypto.randomUUID();
// These error codes mean that the connection failed before the client sent the request.
const NOT_SENT = new Set(["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"]);
// The silence after which a request is also sent to the next endpoint.
const HEDGE_AFTER_MS = 1000;
// The upload rate that is assumed when a large request seems silent: 256 KiB/s.
const SLOW_LINK_BYTES_PER_MS = 262;
// The silence after which an attempt fails. A node reports its own timeout after 10 s.
const IDLE_TIMEOUT_MS = 12_000;
// How long an endpoint that failed is the last choice.
const AVOID_MS = 5000;
const MAX_BATCH_LEN = 1000;
// A node reads a batch in full before it responds, because some proxies drop request bytes once the
// response has begun. This size passes nginx's default limit and uploads in time on a slow link.
const MAX_BATCH_BYTES = 256 << 10;

/** Throws on unknown option names. If a typo such as `revison` were ignored, the proposal would be sent without the revision check. */
function check(options, ...names) {
  if (typeof options !== "object" || options === null) throw new TypeError(`options must be an object with: ${names.join(", ")}`);
  for (const name of Object.keys(options)) {
    if (!names.includes(name)) throw new TypeError(`unknown option ${name}; expected one of: ${names.join(", ")}`);
  }
  return options;
}

export class Client {
  #endpoints;
  #token;
  #timeoutMs;
  #first = 0;
  // For each endpoint, the time until which it is the last choice.
  #avoidedUntil = [];

  constructor(endpoints, options = {}) {
    const { token, timeoutMs = 30_000 } = check(options, "token", "timeoutMs");
    const environment = globalThis.process?.env ?? {};
    const addresses = endpoints || environment.QUORATE_ENDPOINTS || "127.0.0.1:7480";
    const urls = addresses.split(",").map((one) => one.trim().replace(/\/$/, "")).filter(Boolean);
    this.#endpoints = urls.map((one) => {
      const url = one.includes("://") ? one : `http://${one}`;
      return /:\d+$/.test(url) ? url : `${url}:7480`;
    });
    this.#token = token ?? environment.QUORATE_TOKEN;
    const open = this.#endpoints.find((url) => !/^(https:|http:\/\/(localhost|127\.0\.0\.1|\[::1\]):)/.test(url));
    if (this.#token && open) throw new TypeError(`refusing to send the token unencrypted to ${open}; use https://`);
    this.#timeoutMs = timeoutMs;
  }

  /** Uploads a machine definition in TOML. */
  apply(machine, definition) {
    return this.#call("PUT", `/v1/machines/${quoted(machine)}`, definition, { headers: { "Content-Type": "application/toml" } });
  }

  /** Creates an instance. */
  create(machine, options = {}) {
    const { id, context, key } = check(options, "id", "context", "key");
    return this.#write(`/v1/machines/${quoted(machine)}/instances`, { id, context }, key);
  }

  /**
   * Proposes an event, or a target state with `to`. With `revision` or `etag`, the proposal is
   * rejected unless the instance still has it. With `lease`, it is rejected if that lease has ended.
   */
  propose(machine, id, event, options = {}) {
    const { data, to, revision, etag, lease, key } = check(options, "data", "to", "revision", "etag", "lease", "key");
    const expect = [revision, etag, lease].every((part) => part === undefined) ? undefined : { revision, etag, lease };
    const path = `/v1/machines/${quoted(machine)}/instances/${quoted(id)}/proposals`;
    return this.#write(path, { event: event ?? undefined, to, data, expect }, key);
  }

  /**
   * Sends many creations and proposals, and returns one result per line, in order.
   *
   * The lines are split into requests of at most 1,000 lines and 256 KiB. Lines that get a
   * transient error or no response are retried, unless that could reorder the lines of an instance.
   * Throws only if no line received a response.
   */
  async proposeAll(lines) {
    const batch = Array.from(lines, (line) => new Line(line));
    for (const part of split(batch)) {
      const error = await this.#sendBatch(part);
      if (error && !batch.some((line) => line.hasResponse)) throw part.some((line) => line.unknown) ? afterUnknown(error) : error;
      // Later lines must not overtake a line that the caller may retry.
      if (error || part.some((line) => isTransient(line.result))) break;
    }
    return batch.map((line) => line.finalResult());
  }

  /** Reads an instance. */
  get(machine, id) {
    return this.#call("GET", `/v1/machines/${quoted(machine)}/instances/${quoted(id)}`);
  }

  /** Yields the matching instances of a machine, fetching pages as needed. */
  async *list(machine, options = {}) {
    const { state, where, olderThan } = check(options, "state", "where", "olderThan");
    let cursor;
    do {
      const query = search({ state, where, older_than: olderThan, limit: 1000, cursor });
      const page = await this.#call("GET", `/v1/machines/${quoted(machine)}/instances${query}`);
      yield* page.instances;
      cursor = page.cursor;
    } while (cursor);
  }

  /** Counts the instances of a machine by state. */
  async count(machine) {
    return (await this.#call("GET", `/v1/machines/${quoted(machine)}/count`)).states;
  }

  /** Returns the current position of the feed. Get it before `list` and pass it to `watch`, to miss no change. */
  async position(machine) {
    return (await this.#call("GET", `/v1/machines/${quoted(machine)}/count`)).position ?? "oldest";
  }

  /** Proposes `event` to the first `max` instances in `state` that can take it, and returns them with their leases. Waits up to `waitMs` for one. The list is empty if there is none. */
  async take(machine, state, event, options = {}) {
    const { max, waitMs = 0, where, data } = check(options, "max", "waitMs", "where", "data");
    if (!Number.isFinite(waitMs)) throw new TypeError(`waitMs must be a finite number, not ${waitMs}`);
    const [key, until] = [newKey(), Date.now() + waitMs];
    const body = JSON.stringify({ state, event, where, data, max });
    // Polls grow, so that an idle worker costs the cluster next to nothing.
    for (let after, unknown = false, longest = 800; ; longest = Math.min(2 * longest, 20_000)) {
      const left = Math.min(Math.round(until - Date.now()), longest);
      const query = search({ wait: left > 0 ? `${left}ms` : undefined, after });
      // All requests of the call share one key, and one commit status.
      const call = new Call(this.#timeoutMs + Math.max(left, 0), { unknown });
      const path = `/v1/machines/${quoted(machine)}/take${query}`;
      const taken = await this.#call("POST", path, body, { headers: { "Idempotency-Key": key }, call, waitMs: Math.max(left, 0) });
      unknown = call.unknown;
      if (taken.outcome === "rejected") throw new QuorateError(taken.code, taken.detail);
      if (taken.outcome !== "none") return taken.instances;
      if (left <= 0) return [];
      after = taken.after;
    }
  }

  /**
   * Yields all changes from now on, or all changes after `options.position`. If a node fails or ends the stream, the client resumes from its last
   * position on another node. Throws `no_response` if no node has served the feed for `timeoutMs`, and the server's error if the watch is refused.
   * `options.position` may also be "oldest", or a UTC time such as "2026-01-31T08:00:00Z".
   */
  async *watch(options = {}) {
    const { machine, id, state } = check(options, "machine", "id", "state", "position");
    let { position } = options;
    let [failures, failingSince] = [0, undefined];
    for (;;) {
      let attempted = Date.now();
      const silence = new AbortController();
      let timer;
      // A healthy node sends data regularly, even if nothing changes. Abort the connection after 15 seconds without data.
      const expect = () => {
        clearTimeout(timer);
        timer = setTimeout(() => silence.abort(), 15_000);
      };
      try {
        expect();
        const url = `${this.#endpoints[this.#first]}/v1/watch${search({ machine, id, state, from: position })}`;
        const response = await fetch(url, { headers: this.#headers({}), signal: silence.signal });
        if (!response.ok) {
          const problem = problemOf(await response.text());
          if (response.status < 500 && response.status !== 429) throw problem;
          throw new Error(problem.message);
        }
        [failures, failingSince, attempted] = [0, undefined, undefined];
        let text = "";
        for await (const part of response.body.pipeThrough(new TextDecoderStream())) {
          expect();
          const events = (text + part).split("\n\n");
          text = events.pop();
          for (const lines of events) {
            const field = (name) => lines.split("\n").find((line) => line.startsWith(name))?.slice(name.length);
            const [name, data] = [field("event: ") ?? "message", field("data: ")];
            if (name === "message" && data) {
              const change = JSON.parse(data);
              position = change.position;
              yield change;
            } else if (name === "position" || name === "message") {
              position = field("id: ") ?? position;
            } else if (name === "end" && problemOf(data).code === "compacted") {
              throw problemOf(data);
            }
            // Any other event comes from a newer server and is ignored.
          }
        }
      } catch (error) {
        if (error instanceof QuorateError) throw error;
        failures++;
        failingSince ??= attempted ?? Date.now();
        // Without a position in the change feed, a new connection would silently skip the changes made during the outage. So throw an error after one
        // attempt at each endpoint, instead of retrying forever.
        if (failures >= this.#endpoints.length && (position === undefined || Date.now() - failingSince >= this.#timeoutMs)) {
          const hint = position === undefined ? "" : `resume from position ${position}`;
          throw new QuorateError("no_response", `the watch cannot connect to any node: ${error.cause?.message ?? error.message}`, hint);
        }
      } finally {
        clearTimeout(timer);
        silence.abort();
      }
      this.#next();
      await sleep(Math.random() * 200);
    }
  }

  #write(path, body, key) {
    return this.#call("POST", path, JSON.stringify(body), { headers: { "Idempotency-Key": key ?? newKey() } });
  }

  /** Sends a request that is safe to repeat, and parses the response. `waitMs`: how long the node may hold the request. */
  async #call(method, path, body, { headers, waitMs = 0, call = new Call(this.#timeoutMs, { reads: method === "GET" }) } = {}) {
    const request = { method, path, body, headers: { "Content-Type": "application/json", ...headers } };
    const { text } = await this.#send(call, request, waitMs + (body?.length ?? 0) / SLOW_LINK_BYTES_PER_MS);
    const value = jsonObject(text);
    if (!value) throw call.error(problemOf(text));
    if (call.unknown && isUnloggedRejection(value)) throw call.error(new QuorateError(value.code, value.detail));
    return value;
  }

  /** Sends lines until none needs a retry. Returns the error if it gives up. */
  async #sendBatch(part) {
    const call = new Call(this.#timeoutMs, { isBatch: true });
    for (let pending = part; pending.length; pending = part.filter((line) => line.pending)) {
      // Each line keeps track of its own commit status.
      call.unknown = false;
      const body = pending.map((line) => line.json).join("");
      const request = { method: "POST", path: "/v1/proposals", body, headers: { "Content-Type": "application/x-ndjson" } };
      let response, results, end;
      try {
        response = await this.#send(call, request, pending.reduce((sum, line) => sum + line.bytes, 0) / SLOW_LINK_BYTES_PER_MS);
        ({ results, end } = parseBatch(response, pending.length));
      } catch (error) {
        if (!(error instanceof QuorateError)) throw error;
        for (const line of pending) line.giveUp(error);
        return error;
      }
      pending.forEach((line, number) => {
        line.unknown ||= call.unknown;
        line.hasResponse ||= number < results.length;
        line.record(results[number] ?? { ...end });
      });
      if (end && !isTransient(end)) return errorOf(end);
      if (results.some((result) => result.outcome)) call.rounds = 0;
      const failure = end ?? results.find(isTransient);
      if (failure) {
        keepOrder(part);
        this.#onFailure(call, response.index, errorOf(failure));
      }
    }
  }

  /**
   * Sends a request until a node gives a final response. The next attempt starts at once after a failure, after a backoff if all endpoints have
   * failed, and beside the open attempts if they are silent for too long (hedging).
   */
  async #send(call, request, expectedSilenceMs) {
    const inFlight = new Map();
    try {
      for (let due = 0, now; (now = performance.now()) < call.deadline; ) {
        for (const attempt of inFlight.values()) due = Math.max(due, attempt.lastProgress + HEDGE_AFTER_MS);
        if (now >= due) {
          // A retry just before the deadline would only make the outcome unknown.
          const canStart = inFlight.size < this.#endpoints.length && !(call.failure && call.deadline - now < 200);
          const index = canStart ? this.#choose(call, now) : undefined;
          if (index === undefined) {
            due = canStart ? now + call.endRound(inFlight) : Infinity;
          } else {
            const headers = this.#headers({ ...request.headers, "Quorate-Age-Ms": String(Math.floor(now - call.begin)) });
            inFlight.set(index, new Attempt(index, this.#endpoints[index], { ...request, headers }, expectedSilenceMs));
            due = now + HEDGE_AFTER_MS + expectedSilenceMs;
          }
        }
        if (!inFlight.size && due >= call.deadline) break;
        const attempt = await firstToEnd(inFlight.values(), Math.min(due - now, call.deadline - now, IDLE_TIMEOUT_MS));
        if (!attempt) continue;
        const asked = [...inFlight.keys()];
        inFlight.delete(attempt.index);
        const { failure, isFinal } = attempt.classify(call.isBatch);
        if (!isFinal) {
          call.unknown ||= failure.applied === "unknown";
          this.#onFailure(call, attempt.index, failure);
          due = 0;
          continue;
        }
        call.unknown ||= inFlight.size > 0;
        for (const overtaken of asked.slice(0, asked.indexOf(attempt.index))) this.#avoidedUntil[overtaken] = performance.now() + AVOID_MS;
        this.#avoidedUntil[attempt.index] = 0;
        // Look for the leader: a follower costs one more hop.
        this.#first = (attempt.index + (attempt.isLeader === "false" ? 1 : 0)) % this.#endpoints.length;
        if (failure) throw call.error(failure);
        return attempt;
      }
      call.unknown ||= inFlight.size > 0;
      throw call.error(call.failure ?? new QuorateError("no_response", `no node responded within ${this.#timeoutMs} ms`));
    } finally {
      for (const attempt of inFlight.values()) attempt.cancel();
    }
  }

  /** The next endpoint of this round, if there is one. Endpoints that failed recently come last. */
  #choose(call, now) {
    const inTurn = this.#endpoints.map((_, step) => (this.#first + step) % this.#endpoints.length);
    const left = inTurn.filter((index) => !call.tried.has(index));
    const index = left.find((index) => now >= (this.#avoidedUntil[index] ?? 0)) ?? left[0];
    if (index !== undefined) call.tried.add(index);
    return index;
  }

  #onFailure(call, index, failure) {
    call.failure = failure;
    // After `overloaded`, back off: the other nodes would forward the call to the same leader.
    if (failure.code === "overloaded") call.tried = new Set(this.#endpoints.keys());
    else this.#avoidedUntil[index] = performance.now() + AVOID_MS;
  }

  #headers(headers) {
    return this.#token ? { ...headers, Authorization: `Bearer ${this.#token}` } : headers;
  }

  #next() {
    this.#first = (this.#first + 1) % this.#endpoints.length;
  }
}

/** The state of one call. A round gives each endpoint one attempt; the client backs off only between rounds. */
class Call {
  begin = performance.now();
  tried = new Set();
  rounds = 0;
  failure;

  /** `unknown`: whether an attempt may have been applied. */
  constructor(timeoutMs, { reads = false, isBatch = false, unknown = false }) {
    Object.assign(this, { deadline: this.begin + timeoutMs, reads, isBatch, unknown });
  }

  /** Returns the backoff in milliseconds. A round does not wait for open attempts: otherwise a paused node would block all retries. */
  endRound(inFlight) {
    this.tried = new Set(inFlight.keys());
    return Math.random() * Math.min(500, 10 * 2 ** ++this.rounds);
  }

  /** The error of the whole call, given that of its last attempt. */
  error(last) {
    if (this.reads) return Object.assign(last, { applied: "no" });
    return this.unknown ? afterUnknown(last) : last;
  }
}

/** One request to one endpoint. The promise `ended` resolves to the attempt itself. */
class Attempt {
  #abort = new AbortController();
  status = 0;
  text = "";
  /** When a part of a successful response last arrived. */
  lastProgress = -Infinity;

  constructor(index, endpoint, request, expectedSilenceMs) {
    Object.assign(this, { index, endpoint });
    this.ended = this.#run(request, expectedSilenceMs);
  }

  /** Returns the error of this attempt, if any, and whether the result is final. */
  classify(isBatch) {
    const { error, status, text } = this;
    if (isBatch && status === 200) return { isFinal: true };
    if (error) {
      // `fetch` could not build the HTTP request, because an argument is invalid. A retry would not help.
      if (error instanceof TypeError && !error.cause && !status) throw error;
      const detail = `no response from ${this.endpoint}: ${error.cause?.message || error.message}`;
      return { failure: new QuorateError("no_response", detail, "", NOT_SENT.has(error.cause?.code) ? "no" : "unknown"), isFinal: false };
    }
    if (status < 300 || text.startsWith('{"outcome"')) return { isFinal: true };
    const failure = problemOf(text);
    return { failure, isFinal: !((status === 429 || status >= 500) && isTransient(failure)) };
  }

  cancel() {
    this.#abort.abort();
  }

  async #run({ method, path, body, headers }, expectedSilenceMs) {
    const giveUpAfter = (ms) => setTimeout(() => this.#abort.abort(new Error(`no data for ${Math.round(ms)} ms`)), ms);
    let timer = giveUpAfter(IDLE_TIMEOUT_MS + expectedSilenceMs);
    try {
      const response = await fetch(this.endpoint + path, { method, body, headers, signal: this.#abort.signal });
      this.status = response.status;
      this.isLeader = response.headers.get("quorate-is-leader");
      const decoder = new TextDecoder();
      for await (const data of response.body ?? []) {
        this.text += decoder.decode(data, { stream: true });
        if (response.ok) this.lastProgress = performance.now();
        clearTimeout(timer);
        timer = giveUpAfter(IDLE_TIMEOUT_MS);
      }
    } catch (error) {
      this.error = error;
    }
    clearTimeout(timer);
    return this;
  }
}

/** Resolves to the first attempt that ends, or to nothing after `ms`. */
function firstToEnd(attempts, ms) {
  let timer;
  const timeout = new Promise((resolve) => (timer = setTimeout(resolve, ms)));
  return Promise.race([...Array.from(attempts, (attempt) => attempt.ended), timeout]).finally(() => clearTimeout(timer));
}

/** The state of one line of `proposeAll`. */
class Line {
  pending = true;
  unknown = false;
  hasResponse = false;
  result;

  constructor(line) {
    this.json = JSON.stringify(line.request == null ? { ...line, key: line.key ?? newKey() } : line) + "\n";
    this.bytes = new TextEncoder().encode(this.json).length;
    this.instance = JSON.stringify([line.machine, line.id]);
  }

  record(result) {
    this.result = this.unknown && isUnloggedRejection(result) ? fieldsOf(new QuorateError(result.code, result.detail)) : result;
    this.unknown ||= result.applied === "unknown";
    this.pending = isTransient(this.result);
  }

  giveUp(error) {
    this.unknown ||= error.applied !== "no";
    if (!this.result || !isTransient(error)) this.result = fieldsOf(error);
  }

  finalResult() {
    if (!this.result) return fieldsOf(new QuorateError("not_ready", "this line was not sent, because earlier lines have no outcome", "send it again after them"));
    return this.unknown && this.result.applied === "no" ? fieldsOf(afterUnknown(errorOf(this.result))) : this.result;
  }
}

/** Groups consecutive lines into requests. A line that exceeds the size limit is sent by itself. */
function* split(lines) {
  let [part, bytes] = [[], 0];
  for (const line of lines) {
    if (part.length && (part.length === MAX_BATCH_LEN || bytes + line.bytes > MAX_BATCH_BYTES)) {
      yield part;
      [part, bytes] = [[], 0];
    }
    part.push(line);
    bytes += line.bytes;
  }
  if (part.length) yield part;
}

/** Cancels the retries that could reorder the lines of an instance. */
function keepOrder(lines) {
  const [decidedLater, givenUp] = [new Set(), new Set()];
  for (const line of lines.toReversed()) {
    line.pending &&= !decidedLater.has(line.instance);
    if (line.result.outcome) decidedLater.add(line.instance);
  }
  for (const line of lines) {
    line.pending &&= !givenUp.has(line.instance);
    if (!line.pending && isTransient(line.result)) givenUp.add(line.instance);
  }
}

/**
 * Returns the results of the first lines and, if some are missing, the error `end` of the others. Throws if a line number or the end line is wrong,
 * because then no result can be trusted to belong to its line.
 *
 * Only the end line shows that a response is whole. `fetch` of Node 20.20.2 (undici 6.24.1) reports no error if a chunked response with
 * `Connection: close` is cut before its last chunk, although RFC 9112, section 8, calls it incomplete.
 */
function parseBatch({ text, error }, sent) {
  const results = [];
  let end = fieldsOf(new QuorateError("no_response", `truncated response: ${error?.message ?? "missing end line"}`, "", "unknown"));
  // The text after the last line break is truncated.
  for (const json of text.split("\n").slice(0, -1)) {
    const { line, ...value } = jsonObject(json) ?? {};
    if (line === results.length + 1 && line <= sent) {
      results.push(value);
    } else if (value.responses === results.length && (results.length === sent || value.error)) {
      end = value.error;
      break;
    } else {
      throw new QuorateError("invalid_response", `unexpected line after ${results.length} of ${sent} results: ${json.slice(0, 200)}`, "", "unknown");
    }
  }
  return { results, end: results.length < sent ? end : undefined };
}

const isTransient = ({ code, applied }) => (applied === "no" || applied === "unknown") && (TRANSIENT.has(code) || code === "no_response");
// A rejection without a log index is about one attempt only, and says nothing about earlier ones.
const isUnloggedRejection = ({ outcome, index }) => outcome === "rejected" && index === undefined;
const fieldsOf = ({ code, detail, hint, applied }) => ({ code, detail, hint, applied });

/** The error to report if an earlier attempt may have been applied. */
function afterUnknown(error) {
  if (error.applied !== "no") return error;
  const detail = `an earlier attempt may have been applied (last error: ${error.detail})`;
  return new QuorateError(error.code, detail, "read the state, or retry with the same key", "unknown", error.errors);
}

function search(fields) {
  const given = Object.entries(fields).filter(([, value]) => value !== undefined);
  return given.length ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : "";
}

function jsonObject(text) {
  try {
    const value = JSON.parse(text);
    return typeof value === "object" ? value : null;
  } catch {
    return null;
  }
}

function problemOf(text) {
  return errorOf(jsonObject(text) ?? {});
}

function errorOf({ code, detail, hint, applied, errors }) {
  return code && applied ? new QuorateError(code, detail, hint, applied, errors) : new QuorateError("no_response", "the response is not from a Quorate node", "", "unknown");
}
