// A client of a Quorate cluster. It has no dependencies and needs no build step. The types are in quorate.d.ts.
//
// The client retries a call on other nodes until it gets an answer or the call times out. Each write to an instance has an idempotency key, so the
// cluster applies a repeated write only once. If the state machine rejects a write, the client returns the rejection and does not throw. The
// exception is `take`, which throws on a rejection.

/**
 * The error that a failed call throws. `fate` says whether the cluster applied the call: not_accepted, unknown or applied. If the call sent an
 * invalid machine definition, `faults` lists the mistakes.
 */
export class QuorateError extends Error {
  constructor(code, detail, hint = "", fate = "not_accepted", faults = []) {
    super([`${code}: ${detail}` + (hint ? ` (${hint})` : ""), ...faults.map((fault) => fault.rendered)].join("\n"));
    Object.assign(this, { name: "QuorateError", code, detail, hint, fate, faults });
  }
}

// Problems after which another node, or a later attempt, may succeed.
const TRANSIENT = new Set(["overloaded", "no_leader", "disk_full", "stopping", "not_ready", "removed", "timed_out", "internal"]);
const quoted = encodeURIComponent;
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
const newKey = () => globalThis.crypto.randomUUID();
// These error codes mean that the connection failed before the client sent the request.
const NOT_SENT = new Set(["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"]);

/** Throws on unknown option names. If a typo such as `revison` were ignored, the proposal would be sent without the revision check. */
function check(options, ...names) {
  if (typeof options !== "object" || options === null) throw new TypeError(`options are an object with: ${names.join(", ")}`);
  for (const name of Object.keys(options)) {
    if (!names.includes(name)) throw new TypeError(`unknown option ${name}; there are: ${names.join(", ")}`);
  }
  return options;
}

export class Client {
  #endpoints;
  #token;
  #timeoutMs;
  #first = 0;

  constructor(endpoints, options = {}) {
    const { token, timeoutMs = 30_000 } = check(options, "token", "timeoutMs");
    const environment = globalThis.process?.env ?? {};
    const named = endpoints || environment.QUORATE_ENDPOINTS || "127.0.0.1:7480";
    const urls = named.split(",").map((one) => one.trim().replace(/\/$/, "")).filter(Boolean);
    this.#endpoints = urls.map((one) => {
      const url = one.includes("://") ? one : `http://${one}`;
      return /:\d+$/.test(url) ? url : `${url}:7480`;
    });
    this.#token = token ?? environment.QUORATE_TOKEN;
    const open = this.#endpoints.find((url) => !/^(https:|http:\/\/(localhost|127\.0\.0\.1|\[::1\]):)/.test(url));
    if (this.#token && open) throw new TypeError(`others could read the token on the way to ${open}: use https://`);
    this.#timeoutMs = timeoutMs;
  }

  /** Applies a definition in TOML. */
  apply(machine, definition) {
    return this.#call("PUT", `/v1/machines/${quoted(machine)}`, definition, { type: "application/toml", repeatable: true });
  }

  /** Creates an instance. */
  create(machine, options = {}) {
    const { id, context, key } = check(options, "id", "context", "key");
    return this.#write(`/v1/machines/${quoted(machine)}/instances`, { id, context }, key);
  }

  /** Proposes an event, or with `to` a target state. With `revision` it is rejected if the instance has changed in the meantime. */
  propose(machine, id, event, options = {}) {
    const { data, to, revision, key } = check(options, "data", "to", "revision", "key");
    const expect = revision === undefined ? undefined : { revision };
    const path = `/v1/machines/${quoted(machine)}/instances/${quoted(id)}/proposals`;
    return this.#write(path, { event: event ?? undefined, to, data, expect }, key);
  }

  /** Many creations and proposals in one request. Each has its own answer, in the same order. */
  async proposeAll(lines) {
    const answers = [];
    for (let begin = 0; begin < lines.length; begin += 1000) {
      const part = lines.slice(begin, begin + 1000);
      const body = part.map((line) => JSON.stringify({ key: newKey(), ...line }) + "\n").join("");
      const text = await this.#send("POST", "/v1/proposals", body, { type: "application/x-ndjson", repeatable: true });
      answers.push(...text.split("\n").filter(Boolean).map((line) => JSON.parse(line)));
    }
    return answers;
  }

  /** Fetches the instance `id` of the state machine `machine`. */
  get(machine, id) {
    return this.#call("GET", `/v1/machines/${quoted(machine)}/instances/${quoted(id)}`);
  }

  /** The instances of a machine, page by page. */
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

  /** The number of instances in each state. */
  async count(machine) {
    return (await this.#call("GET", `/v1/machines/${quoted(machine)}/count`)).states;
  }

  /** Proposes `event` to the instance that has been in `state` the longest. Waits up to `waitMs` for an instance in that state. Returns null if there is none. */
  async take(machine, state, event, options = {}) {
    const { waitMs = 0, where, data } = check(options, "waitMs", "where", "data");
    if (!Number.isFinite(waitMs)) throw new TypeError(`waitMs is a number of milliseconds, and not ${waitMs}`);
    const [key, until] = [newKey(), Date.now() + waitMs];
    for (let after; ; ) {
      const left = Math.min(Math.round(until - Date.now()), 1000);
      const query = search({ wait: left > 0 ? `${left}ms` : undefined, after });
      const taken = await this.#write(`/v1/machines/${quoted(machine)}/take${query}`, { state, event, where, data }, key);
      if (taken.outcome === "rejected") throw new QuorateError(taken.code, taken.detail);
      if (taken.outcome !== "none") return taken;
      if (left <= 0) return null;
      after = taken.after;
    }
  }

  /** Yields all changes from now on, or all changes after `options.position`. If a node fails, the client resumes from its last position on another node. */
  async *watch(options = {}) {
    const { machine, id, state } = check(options, "machine", "id", "state", "position");
    let { position } = options;
    for (let failures = 1; ; failures++) {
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
        const answer = await fetch(url, { headers: this.#headers({}), signal: silence.signal });
        if (!answer.ok) {
          const problem = problemOf(await answer.text());
          if (answer.status < 500) throw problem;
          throw new Error(problem.message);
        }
        let text = "";
        for await (const part of answer.body.pipeThrough(new TextDecoderStream())) {
          expect();
          const events = (text + part).split("\n\n");
          text = events.pop();
          for (const lines of events) {
            const field = (name) => lines.split("\n").find((line) => line.startsWith(name))?.slice(name.length);
            const data = field("data: ");
            const event = data && JSON.parse(data);
            if (event?.code === "compacted") throw problemOf(data);
            position = event?.position ?? field("id: ") ?? position;
            if (event?.position) yield event;
          }
        }
      } catch (error) {
        if (error instanceof QuorateError) throw error;
        // Without a position in the change feed, a new connection would silently skip the changes made during the outage. So throw an error after one
        // attempt at each endpoint, instead of retrying forever.
        if (position === undefined && failures >= this.#endpoints.length) {
          throw new QuorateError("no_answer", `no node gives the feed: ${error.cause?.message ?? error.message}`);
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
    return this.#call("POST", path, JSON.stringify(body), { repeatable: true, headers: { "Idempotency-Key": key ?? newKey() } });
  }

  async #call(method, path, body, options = {}) {
    return JSON.parse(await this.#send(method, path, body, options));
  }

  async #send(method, path, body, { type = "application/json", repeatable = method === "GET", headers = {} } = {}) {
    const begin = Date.now();
    let fate = "not_accepted";
    for (let failures = 1; ; failures++) {
      const age = Date.now() - begin;
      let failure;
      try {
        const all = this.#headers({ ...headers, "Content-Type": type, "Quorate-Age-Ms": String(age) });
        const signal = AbortSignal.timeout(Math.max(1, Math.min(this.#timeoutMs - age, 12_000)));
        const answer = await fetch(this.#endpoints[this.#first] + path, { method, body, headers: all, signal });
        const text = await answer.text();
        if (answer.headers.get("quorate-leads") === "false") this.#next();
        if (answer.ok || text.startsWith('{"outcome"')) return text;
        failure = problemOf(text);
      } catch (error) {
        // `fetch` could not build the HTTP request, because an argument is invalid. A retry would not help.
        if (error instanceof TypeError && !error.cause) throw error;
        const refused = NOT_SENT.has(error.cause?.code) || method === "GET";
        failure = new QuorateError("no_answer", `no answer from ${this.#endpoints[this.#first]}: ${error.cause?.message ?? error.message}`, "", refused ? "not_accepted" : "unknown");
      }
      if (failure.code !== "no_answer" && (failure.fate === "applied" || !TRANSIENT.has(failure.code))) throw failure;
      if (failure.fate === "unknown") fate = "unknown";
      failure.fate = fate;
      if (fate === "unknown" && !repeatable) throw failure;
      this.#next();
      const pause = Math.random() * Math.min(2000, 20 * 2 ** Math.min(failures, 7));
      if (Date.now() - begin + pause >= this.#timeoutMs) throw failure;
      await sleep(pause);
    }
  }

  #headers(headers) {
    return this.#token ? { ...headers, Authorization: `Bearer ${this.#token}` } : headers;
  }

  #next() {
    this.#first = (this.#first + 1) % this.#endpoints.length;
  }
}

function search(fields) {
  const given = Object.entries(fields).filter(([, value]) => value !== undefined);
  return given.length ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : "";
}

function problemOf(text) {
  try {
    const { code, detail, hint, fate, faults } = JSON.parse(text);
    if (code && fate) return new QuorateError(code, detail, hint, fate, faults);
  } catch {
    // The response body is not a JSON object, so it was not sent by Quorate.
  }
  return new QuorateError("no_answer", "this is no answer of Quorate", "", "unknown");
}
