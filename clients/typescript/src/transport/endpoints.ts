/** How long an endpoint that has failed is the last choice. */
const AVOID_MS = 5000;

/** The address of a node. */
export interface Endpoint {
  /** The scheme, host and port. */
  readonly origin: string;
  avoidedUntil: number;
}

/** Splits a list of addresses, and gives `scheme` to those that have none. */
export function withScheme(addresses: string | readonly string[], scheme: string): string[] {
  if (String(addresses).includes("@")) {
    throw new TypeError("invalid endpoint: must not have a user or a password; use `token`");
  }
  return (typeof addresses === "string" ? addresses.split(",") : addresses)
    .map((address) => address.trim())
    .filter(Boolean)
    .map((address) => {
      if (address.includes("://")) return address;
      const host = address.replace(/\/+$/, "");
      return `${scheme}://${host}${/:\d+$/.test(host) ? "" : ":7480"}`;
    });
}

/** The nodes that a client knows, and which of them it prefers. */
export class Endpoints {
  readonly all: readonly Endpoint[];
  #first = 0;

  constructor(addresses: string | readonly string[], hasToken: boolean) {
    this.all = withScheme(addresses, "http").map((address) => {
      const url = URL.canParse(address) ? new URL(address) : undefined;
      if (!url || !/^https?:$/.test(url.protocol) || url.href !== `${url.origin}/`) {
        throw new TypeError(`invalid endpoint ${address}: expected [http[s]://]HOST[:PORT]`);
      }
      const isLoopback = /^(localhost|127(\.\d+){3}|\[::1\])$/.test(url.hostname);
      if (hasToken && url.protocol === "http:" && !isLoopback) {
        throw new TypeError(`refusing to send the token unencrypted to ${address}; use https://`);
      }
      return { origin: url.origin, avoidedUntil: 0 };
    });
    if (this.all.length === 0) throw new TypeError("at least one endpoint is required");
  }

  /** The next endpoint that is not in `tried`. Those that have failed recently come last. */
  choose(tried: ReadonlySet<Endpoint>): Endpoint | undefined {
    const inTurn = [...this.all.slice(this.#first), ...this.all.slice(0, this.#first)];
    const left = inTurn.filter((endpoint) => !tried.has(endpoint));
    return left.find((endpoint) => performance.now() >= endpoint.avoidedUntil) ?? left[0];
  }

  avoid(endpoint: Endpoint): void {
    endpoint.avoidedUntil = performance.now() + AVOID_MS;
  }

  /** Stays with an endpoint that has responded, unless it is a follower, which costs a hop. */
  onResponse(endpoint: Endpoint, isFollower: boolean): void {
    endpoint.avoidedUntil = 0;
    this.#first = (this.all.indexOf(endpoint) + (isFollower ? 1 : 0)) % this.all.length;
  }
}
