// Calls the node's HTTP API (see docs/http.md). If the user of this page has signed in with a token, each request carries that token.

const headers = (more = {}) => {
  const token = sessionStorage.getItem("quorate-token");
  return token ? { ...more, Authorization: `Bearer ${token}` } : more;
};

/** The user has to sign in. */
export class Unauthenticated extends Error {}

/** A temporary error: the node did not respond, or cannot serve the request now. A retry may succeed. */
class TransientError extends Error {}

export const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

/** The codes of temporary errors, for example during an election or a node's shutdown. A retry may succeed. */
const TRANSIENT_CODES = ["no_leader", "stopping", "timed_out", "overloaded", "not_ready"];

/**
 * Sends a GET request, or a POST request if there is a `body`. After temporary errors, a POST is retried for up to `retryTimeout` milliseconds. Its
 * idempotency key prevents it from being applied twice.
 */
export async function request(path, body, retryTimeout = 10_000) {
  if (body === undefined) return send(path, { headers: headers() });
  const key = Array.from(crypto.getRandomValues(new Uint32Array(4)), (part) => part.toString(16)).join("-");
  const change = { method: "POST", headers: headers({ "Content-Type": "application/json", "Idempotency-Key": key }), body: JSON.stringify(body) };
  let unknown = false;
  for (const startedAt = Date.now(); ; ) {
    try {
      return await send(path, change);
    } catch (error) {
      // An error without a commit status has no response from the node. A later refusal says nothing about such an attempt.
      unknown ||= (error.applied ?? "unknown") === "unknown";
      if (!(error instanceof TransientError) || Date.now() - startedAt > retryTimeout) {
        if (unknown) error.message = `The change may have been applied. The last attempt failed: ${error.message}`;
        throw error;
      }
    }
    await sleep(100);
  }
}

async function send(path, options) {
  let response, text;
  try {
    response = await fetch(path, { ...options, signal: AbortSignal.timeout(12_000) });
    text = await response.text();
  } catch {
    throw new TransientError("This node is not responding: it may be stopped. The page continues when the node is back.");
  }
  const type = response.headers.get("content-type") ?? "";
  if (!type.includes("json")) return text;
  const value = JSON.parse(text, exact);
  if (response.status === 401) throw Object.assign(new Unauthenticated(value.detail), { applied: value.applied });
  if (!type.includes("problem")) return value;
  // A hint with a code refers to HTTP routes, which mean nothing to users of this page.
  const hint = value.hint_code ? "" : ` ${value.hint}`;
  throw Object.assign(new (TRANSIENT_CODES.includes(value.code) ? TransientError : Error)(`${value.detail}.${hint}`), { applied: value.applied });
}

/** A reviver for `JSON.parse` that prevents the rounding of large 64-bit integers. It works only in browsers that have `JSON.rawJSON`. */
const exact = (_, value, { source } = {}) => (Number.isInteger(value) && !Number.isSafeInteger(value) && JSON.rawJSON ? JSON.rawJSON(source) : value);

/**
 * Watches the changes that match `filter` and calls `onEvent` for each, until `signal` aborts. If `limit` is set, reads at most `limit` changes per second
 * and skips the rest. This limits the load on the cluster. While it cannot reconnect, the page says so.
 */
export async function watch(filter, signal, onEvent, limit = Infinity) {
  const notice = document.querySelector("#feed-notice");
  const report = (reason) => {
    const text = reason ? `Live updates have stopped: ${reason}. Reconnecting; you can also open the console of another node.` : "";
    notice.hidden = !reason;
    if (notice.textContent !== text) notice.textContent = text;
  };
  signal.addEventListener("abort", () => report());
  let position;
  while (!signal.aborted) {
    const silence = new AbortController();
    let timer;
    // A healthy node sends its position every five seconds.
    const expect = () => {
      clearTimeout(timer);
      timer = setTimeout(() => silence.abort(), 15_000);
    };
    try {
      expect();
      const query = new URLSearchParams({ ...filter, ...(position && { from: position }) });
      const response = await fetch(`/v1/watch?${query}`, { headers: headers(), signal: AbortSignal.any([signal, silence.signal]) });
      if (response.ok) {
        report();
        position = await read(response.body, position, onEvent, limit, expect, report);
      } else if (response.status === 410) {
        // The cluster no longer stores the changes after `position`. Skip them and watch only new changes.
        position = undefined;
      } else {
        report((await response.json()).detail);
      }
    } catch {
      if (!signal.aborted) report("this node is not responding");
    }
    clearTimeout(timer);
    if (limit < Infinity) position = undefined;
    await sleep(limit < Infinity ? 1000 : 500);
  }
}

/** Reads server-sent events until the stream ends, and returns the last position. Calls `alive` for each chunk, and `ended` with the server's reason. */
async function read(body, position, onEvent, limit, alive, ended) {
  const [reader, decoder] = [body.getReader(), new TextDecoder()];
  let text = "";
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return position;
      alive();
      const events = (text + decoder.decode(value, { stream: true })).split("\n\n");
      text = events.pop();
      for (const lines of events) {
        // Split the text only at "\n": an instance id may contain other Unicode line separators.
        const field = (name) => lines.split("\n").find((line) => line.startsWith(name))?.slice(name.length);
        position = field("id: ") ?? position;
        const event = JSON.parse(field("data: ") ?? "null", exact);
        const name = field("event: ");
        if (name === "end") ended(event.detail);
        if (name !== undefined || !event) continue;
        onEvent(event);
        if (--limit <= 0) return void reader.cancel();
      }
    }
  } catch {
    return position;
  }
}

/**
 * True if the URL has the query `?dev`, which `quorate dev` adds. In this mode the page assumes that the user has all permissions, and shows buttons
 * that kill and start nodes.
 */
export const dev = location.search === "?dev";

let roles = dev ? ["operator"] : [];
/** Without certificates everyone has every role. */
let isOpen = dev;

/** Fetches the current user's roles from the server and stores them. Returns the user's name, or "" if there is none. */
export async function loadAccess() {
  if (dev) return "";
  const access = await request("/v1/access");
  roles = access.roles;
  isOpen = access.name === undefined;
  return access.name ?? "";
}

/**
 * Whether the user has `role` for `machine`. The built-in roles are reader, proposer, definer and operator; each includes the roles before it. Any
 * other role must match by name.
 */
export function hasRole(role, machine = "") {
  const order = ["reader", "proposer", "definer", "operator"];
  return isOpen || roles.some((grant) => {
    const [name, prefix = ""] = grant.split(":");
    const includes = order.includes(role) ? order.indexOf(name) >= order.indexOf(role) : name === role;
    return includes && machine.startsWith(prefix);
  });
}

export const isSignedIn = () => sessionStorage.getItem("quorate-token") !== null;
