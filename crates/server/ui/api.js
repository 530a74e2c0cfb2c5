// The HTTP interface of the node, with the rights of the user. docs/http.md describes it.

const headers = (more = {}) => {
  const token = sessionStorage.getItem("quorate-token");
  return token ? { ...more, Authorization: `Bearer ${token}` } : more;
};

/** The user has to sign in. */
export class Refused extends Error {}

/** There is no answer now, but there may be one soon. */
class Missing extends Error {}

export const pause = (ms) => new Promise((done) => setTimeout(done, ms));

/** The problems that end without help: an election, a node that stops. */
const PASSING = ["no_leader", "stopping", "timed_out", "overloaded", "not_ready"];

/** Asks for a path, or sends a change. A change has a key, so it is applied once, however often it is sent: it is repeated for `patience` milliseconds. */
export async function ask(path, body, patience = 10_000) {
  if (body === undefined) return send(path, { headers: headers() });
  const key = Array.from(crypto.getRandomValues(new Uint32Array(4)), (part) => part.toString(16)).join("-");
  const change = { method: "POST", headers: headers({ "Content-Type": "application/json", "Idempotency-Key": key }), body: JSON.stringify(body) };
  for (const begun = Date.now(); ; ) {
    try {
      return await send(path, change);
    } catch (error) {
      if (!(error instanceof Missing) || Date.now() - begun > patience) throw error;
    }
    await pause(100);
  }
}

async function send(path, request) {
  let answer, text;
  try {
    answer = await fetch(path, { ...request, signal: AbortSignal.timeout(12_000) });
    text = await answer.text();
  } catch {
    throw new Missing("This node does not answer: it may be stopped. The page continues when the node is back.");
  }
  const type = answer.headers.get("content-type") ?? "";
  if (!type.includes("json")) return text;
  const value = JSON.parse(text, exact);
  if (answer.status === 401) throw new Refused(value.detail);
  if (!type.includes("problem")) return value;
  // Some advice is for programs that use the interface.
  const hint = value.hint.includes("`GET ") ? "" : ` ${value.hint}`;
  throw new (PASSING.includes(value.code) ? Missing : Error)(`${value.detail}.${hint}`);
}

/** A whole number of 64 bits keeps all its digits, where the browser can do that. */
const exact = (_, value, { source } = {}) => (Number.isInteger(value) && !Number.isSafeInteger(value) && JSON.rawJSON ? JSON.rawJSON(source) : value);

/** The changes that match, as they happen. Ends with the view. With `most` at most so many each second, so that a busy cluster does not work for this page. */
export async function follow(filter, signal, take, most = Infinity) {
  let position;
  while (!signal.aborted) {
    try {
      const query = new URLSearchParams({ ...filter, ...(position && { from: position }) });
      const answer = await fetch(`/v1/watch?${query}`, { headers: headers(), signal });
      // Changes after this position were deleted to make room: go on with the newest.
      if (answer.status === 410) position = undefined;
      if (answer.ok) position = await read(answer.body, position, take, most);
    } catch {
      // The node is gone for a moment.
    }
    if (most < Infinity) position = undefined;
    await pause(most < Infinity ? 1000 : 500);
  }
}

/** Reads server-sent events until the stream ends, and returns the last position. */
async function read(body, position, take, most) {
  const [reader, decoder] = [body.getReader(), new TextDecoder()];
  let text = "";
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return position;
      const events = (text + decoder.decode(value, { stream: true })).split("\n\n");
      text = events.pop();
      for (const lines of events) {
        // An id may contain other line separators than this one.
        const field = (name) => lines.split("\n").find((line) => line.startsWith(name))?.slice(name.length);
        position = field("id: ") ?? position;
        const event = JSON.parse(field("data: ") ?? "null", exact);
        if (event?.position) take(event);
        if (event?.position && --most <= 0) return void reader.cancel();
      }
    }
  } catch {
    return position;
  }
}

/** `quorate dev` opens the page with this query: it can kill and start its nodes, and everyone may do everything. */
export const dev = location.search === "?dev";

let roles = dev ? ["operator"] : [];
/** Without certificates everyone has every role. */
let isOpen = dev;

/** Asks for the rights of the user, and returns the name. */
export async function signedIn() {
  if (dev) return "";
  const access = await ask("/v1/access");
  roles = access.roles;
  isOpen = access.name === undefined;
  return access.name ?? "";
}

/** Whether the user has this role for a machine. A machine may have roles of its own beside the four that include each other. */
export function may(role, machine = "") {
  const order = ["reader", "proposer", "definer", "operator"];
  return isOpen || roles.some((grant) => {
    const [name, prefix = ""] = grant.split(":");
    const includes = order.includes(role) ? order.indexOf(name) >= order.indexOf(role) : name === role;
    return includes && machine.startsWith(prefix);
  });
}

export const isSignedIn = () => sessionStorage.getItem("quorate-token") !== null;
