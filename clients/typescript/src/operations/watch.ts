import { type ErrorFields, isProgrammingError, messageOf, noResponse, toError } from "../errors.js";
import { query } from "../transport/api.js";
import type { Attempt } from "../transport/attempt.js";
import type { Call, Transport } from "../transport/transport.js";
import type { CallOptions, Change, MachineTypes } from "../types.js";
import { onAbort, parseObject, sleep } from "../util.js";

/** A node sends a heartbeat every 5 seconds. */
const SILENCE_MS = 15_000;

/**
 * The changes of a cluster, each once and in order. If a node fails, the watch resumes on another.
 *
 * Iteration throws `UnavailableError` if no node has served the feed for the client's timeout, and
 * `CompactedError` if the feed no longer has the next change. Leaving a `for await` loop closes the
 * watch.
 */
export interface Watch<T extends MachineTypes = MachineTypes>
  extends AsyncIterableIterator<Change<T>> {
  /** Pass this as `from` to resume after the last change that was yielded. */
  readonly position: string;
  /** Closes the connection, and ends the iteration. */
  close(): void;
}

/**
 * Returns a watch that is connected. `listed` has the ids in a live list. Other departures are then
 * dropped, because they may name another tenant's instance.
 */
export async function watch<T extends MachineTypes>(
  transport: Transport,
  filter: { from?: string | undefined },
  options: CallOptions,
  listed?: Set<string>,
): Promise<Watch<T>> {
  // The filter is encoded once, because the caller may change its `params` before a reconnection.
  const search = new URLSearchParams(query(filter));
  const ended = new AbortController();
  const { signal } = ended;
  const unlink = onAbort(options.signal, () => ended.abort(options.signal?.reason));
  let isClosed = false;
  let position = filter.from;

  /** Yields nothing as soon as the watch can resume without a gap, and then the changes. */
  async function* run() {
    let call: Call = transport.begin({ ...options, signal });
    for (let isOpen = false; ; ) {
      if (position != null) search.set("from", position);
      const path = `/v1/watch?${search}`;
      const attempt = await transport.send(call, { method: "GET", path, response: "stream" });
      const unlisten = onAbort(signal, () => attempt.cancel());
      let wasServed = false;
      let end: ErrorFields | undefined;
      let reason = "the stream has ended";
      try {
        signal.throwIfAborted();
        if (!isOpen && position !== undefined) {
          isOpen = true;
          yield undefined;
        }
        for await (const { name, data } of events(attempt)) {
          signal.throwIfAborted();
          // Other events come from a newer server.
          if (name !== "message" && name !== "position" && name !== "end") continue;
          const value = parseObject(data, transport.reviver) as Change<T> | undefined;
          if (!value) throw new Error("an event is not JSON");
          if (name === "end") {
            end = value as unknown as ErrorFields;
            break;
          }
          wasServed = true;
          if (name === "position") position = value.position;
          if (!isOpen) {
            isOpen = true;
            yield undefined;
          }
          position = value.position;
          if (name === "message" && (!listed || track(listed, value))) yield value;
        }
      } catch (error) {
        if (isProgrammingError(error)) throw error;
        reason = messageOf(error);
      } finally {
        unlisten();
        attempt.cancel();
      }
      signal.throwIfAborted();
      if (end?.code === "compacted") throw toError(end);
      if (wasServed) call = transport.begin({ ...options, signal });
      const detail = `the feed from ${attempt.endpoint.origin} broke off: ${reason}`;
      transport.onFailure(call, attempt.endpoint, end ? toError(end) : noResponse(detail, "no"));
      // The watchers of a node that stops should not all arrive at the next one together.
      await sleep(Math.random() * 200, signal);
    }
  }

  const changes = run();
  const done = { done: true, value: undefined } as const;
  const iterator: Watch<T> = {
    get position() {
      return position as string;
    },
    close() {
      isClosed = true;
      unlink();
      ended.abort();
    },
    async next() {
      try {
        return (await changes.next()) as IteratorResult<Change<T>>;
      } catch (error) {
        unlink();
        if (isClosed) return done;
        throw error;
      }
    },
    async return() {
      iterator.close();
      return done;
    },
    [Symbol.asyncIterator]: () => iterator,
  };
  await iterator.next();
  return iterator;
}

/** Applies a change to the ids of a live list, and returns whether it concerns that list. */
function track(listed: Set<string>, change: Change): boolean {
  const id = change.id as string;
  if (change.departed) return listed.delete(id);
  listed.add(id);
  return true;
}

/** Parses the server-sent events that a node writes: each has one line of data. */
async function* events(attempt: Attempt) {
  const { response } = attempt;
  const decoder = new TextDecoder();
  for (let rest = ""; response; ) {
    // The timer runs only while the consumer waits, so a slow one keeps its connection.
    const timer = attempt.expectDataWithin(SILENCE_MS);
    const part = await response.read().finally(() => clearTimeout(timer));
    if (!part) return;
    const blocks = (rest + decoder.decode(part, { stream: true })).split("\n\n");
    rest = blocks.pop() ?? "";
    for (const block of blocks) {
      const lines = block.split("\n");
      const field = (name: string) => lines.find((l) => l.startsWith(name))?.slice(name.length);
      const data = field("data:");
      if (data) yield { name: field("event:")?.trim() ?? "message", data };
    }
  }
}
