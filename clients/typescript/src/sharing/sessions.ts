// Request ids for a client that writes a lot: "The rules for sessions" in clients/README.md.

import type { Api } from "../transport/api.js";
import { randomId } from "../util.js";

/** A client uses a session while it makes at least this many writes a second. */
const MIN_WRITES = 2000;
/** The cluster evicts the replies of a session that has twice as many unacknowledged writes. */
const MAX_UNACKNOWLEDGED = 131_072;
const OPEN_TIMEOUT_MS = 1000;

/** The number of one write in a session. */
export interface Numbered {
  /** The value of `Quorate-Request`. */
  readonly request: string;
  /** Must be called once, when the write is never sent again. `code` is that of its error. */
  end(code?: unknown): void;
}

class Session {
  readonly id = randomId();
  isUsable = true;
  #last = 0;
  #acknowledged = 0;
  /** The writes after `#acknowledged` that have ended. */
  readonly #ended = new Set<number>();

  next(): Numbered {
    const sequence = ++this.#last;
    if (sequence - this.#acknowledged >= MAX_UNACKNOWLEDGED) this.isUsable = false;
    return {
      request: `${this.id}:${sequence}:${this.#acknowledged}`,
      end: (code) => {
        if (code === "session_unknown") this.isUsable = false;
        if (sequence === this.#acknowledged + 1) this.#acknowledged++;
        else this.#ended.add(sequence);
        while (this.#ended.delete(this.#acknowledged + 1)) this.#acknowledged++;
      },
    };
  }
}

export class Sessions {
  readonly #api: Api;
  #session: Session | undefined;
  /** On the wall clock, which also shows that a suspended process has been idle. */
  #second = 0;
  #writes = 0;

  constructor(api: Api) {
    this.#api = api;
  }

  /** Numbers a write, or returns nothing if it should have a random key. */
  next(): Numbered | undefined {
    const second = Math.floor(Date.now() / 1000);
    if (second !== this.#second) {
      if (second !== this.#second + 1 || this.#writes < MIN_WRITES) this.#session = undefined;
      this.#second = second;
      this.#writes = 0;
    }
    this.#writes++;
    if (this.#session?.isUsable) return this.#session.next();
    if (this.#writes === MIN_WRITES) this.#open();
    return undefined;
  }

  #open(): void {
    const session = new Session();
    const body = JSON.stringify({ id: session.id });
    const request = { method: "POST", path: "/v1/sessions", body } as const;
    const use = () => {
      this.#session = session;
    };
    // After an error, the writes keep their keys, and the client retries in a second.
    this.#api.send(request, { timeoutMs: OPEN_TIMEOUT_MS }).then(use, () => {});
  }
}
