// The entry point for Node, Deno and Bun. It adds the environment, certificates and faster HTTP.

import { hostname } from "node:os";
import { type ClientOptions, Client as PortableClient } from "../client.js";
import { withScheme } from "../transport/endpoints.js";
import { nodeHttp } from "./http.js";
import { httpWithCertificates } from "./tls.js";

export * from "../index.js";

/** Clients without certificates share their connections. */
const sharedHttp = nodeHttp();

export class Client extends PortableClient {
  constructor(options: ClientOptions = {}) {
    super(typeof options === "object" ? withEnvironment(options) : options, {
      hostname,
      maxLongWaitRequests: Number.POSITIVE_INFINITY,
      http: (certs) => (certs ? httpWithCertificates(certs) : sharedHttp),
    });
  }
}

function withEnvironment(options: ClientOptions): ClientOptions {
  const variable = (name: string) => process.env[`QUORATE_${name}`] || undefined;
  const {
    endpoints = variable("ENDPOINTS") ?? "127.0.0.1:7480",
    token = variable("TOKEN"),
    certs = variable("CERTS"),
    expectCluster = variable("EXPECT_CLUSTER"),
    timeoutMs = parseTimeout(variable("TIMEOUT")),
    ...rest
  } = options;
  const settings = { ...rest, endpoints, token: token || undefined, expectCluster, timeoutMs };
  if (!certs) return settings;
  if (rest.fetch) throw new TypeError("the options `certs` and `fetch` exclude each other");
  return { ...settings, endpoints: withScheme(endpoints, "https"), certs };
}

const UNITS: Record<string, number> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** Parses a duration such as `500ms` or `1m30s`. */
function parseTimeout(text: string | undefined): number | undefined {
  if (text === undefined) return undefined;
  let total = 0;
  const rest = text.replace(/(\d+(?:\.\d+)?)(ms|s|m|h|d)\s*/g, (_, count, unit) => {
    total += Number(count) * (UNITS[unit] ?? 0);
    return "";
  });
  if (!rest && total > 0) return total;
  throw new TypeError(`invalid QUORATE_TIMEOUT "${text}": expected a duration such as 500ms or 1m`);
}
