// Reads streams page by page.

import { query, split } from "../transport/api.js";
import type { Transport } from "../transport/transport.js";
import type { ReadOptions, Schemas, StreamPage, StreamRecord } from "../types.js";
import { checkDuration } from "../util.js";

/** The wait of a follower's long poll. It is short, because a paused node looks like an idle one. */
const FOLLOW_WAIT_MS = 5000;

/** Where to start in a stream. The default is offset 0, which is an error once that has expired. */
interface StreamStart extends ReadOptions {
  /** An offset, or `oldest` for the first record that has not expired. */
  from?: number | "oldest" | undefined;
  /** Instead of `from`, the `cursor` of a page or a reader. */
  after?: string | undefined;
}

/** The options of `readStreamPage`. */
export interface StreamPageOptions extends StreamStart {
  /** The maximum number of records to return, from 1 to 1,000. */
  limit?: number | undefined;
  /** How long to wait for a record or the end, in milliseconds. Defaults to 0. */
  waitMs?: number | undefined;
}

/** The options of `readStream`. The timeout applies to each page. */
export interface StreamOptions extends StreamStart {
  /** Waits for further records until the stream ends. */
  follow?: boolean | undefined;
  /** The number of records to fetch at a time, at most 1,000 (the default). */
  pageSize?: number | undefined;
}

export function readPage<Item>(transport: Transport, url: string, options: StreamPageOptions) {
  const { call, fields } = split(options);
  const { waitMs = 0, ...rest } = fields;
  const wait = checkDuration("waitMs", waitMs) > 0 ? `${Math.ceil(waitMs)}ms` : undefined;
  const request = { method: "GET", path: url + query({ ...rest, wait }), waitMs } as const;
  return transport.json(transport.begin(call, waitMs), request) as Promise<StreamPage<Item>>;
}

/**
 * Yields each record of a stream once and in order. It does not need to be closed.
 *
 * Iteration throws the errors of `readStreamPage`. After an `UnavailableError` or a `break`,
 * another loop over the same reader continues with the next record.
 */
export class StreamReader<Item = unknown> implements AsyncIterableIterator<StreamRecord<Item>> {
  readonly #transport: Transport;
  readonly #url: string;
  readonly #options: StreamOptions;
  /** The last page, without the records that have been yielded. */
  #page: StreamPage<Item> | undefined;
  #fetching: Promise<void> | undefined;

  constructor(transport: Transport, url: string, options: StreamOptions) {
    this.#transport = transport;
    this.#url = url;
    this.#options = options;
  }

  /** Pass this as `after` to resume at the next record. It is set once a page is read. */
  get cursor(): string | undefined {
    if (!this.#page) return this.#options.after;
    const { cursor, records } = this.#page;
    // A cursor ends with the offset of the next record.
    return records[0] ? cursor.replace(/\d+$/, String(records[0].offset)) : cursor;
  }

  /** Why the stream has ended, once all its records are read. Undefined while it is open. */
  get end(): Schemas["StreamEnd"] | undefined {
    return this.#page?.records.length ? undefined : (this.#page?.end ?? undefined);
  }

  async next(): Promise<IteratorResult<StreamRecord<Item>, undefined>> {
    for (;;) {
      this.#options.signal?.throwIfAborted();
      const page = this.#page;
      const value = page?.records.shift();
      if (value) return { done: false, value };
      if (page && (page.end || !(this.#options.follow || page.more))) {
        return { done: true, value: undefined };
      }
      // Concurrent calls share a page, or each would receive the same records.
      this.#fetching ??= this.#fetch().finally(() => {
        this.#fetching = undefined;
      });
      await this.#fetching;
    }
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async #fetch(): Promise<void> {
    const { follow, pageSize = 1000, ...rest } = this.#options;
    const start = this.#page && { from: undefined, after: this.#page.cursor };
    // Fetch a cursor first: the retry of a long poll could reach a new instance with this id.
    const waitMs = follow && this.#page ? FOLLOW_WAIT_MS : 0;
    const options = { ...rest, ...start, limit: pageSize, waitMs };
    this.#page = await readPage<Item>(this.#transport, this.#url, options);
  }
}
