import type { Api } from "../transport/api.js";
import type { CallOptions, JsonObject, Schemas } from "../types.js";

/** The options of a probe. */
export interface ProbeOptions extends CallOptions {
  /** Lists the checks that pass. */
  verbose?: boolean;
  /** The checks to ignore. */
  exclude?: string[];
}

/**
 * Whichever node responds: `client.node`. To address a particular node, use a client that has no
 * other endpoint.
 */
export class Node {
  readonly #api: Api;

  constructor(api: Api) {
    this.#api = api;
  }

  /** Returns the node's id, version and routes. */
  async info(options: CallOptions = {}) {
    return this.#api.get<Schemas["Index"]>("/", options);
  }

  /** Waits until a node is live. Throws `UnavailableError` at the timeout. */
  async live(options: ProbeOptions = {}) {
    return this.#api.get<Schemas["Health"]>("/livez", options);
  }

  /** Waits until a node can serve requests. Throws `UnavailableError` at the timeout. */
  async ready(options: ProbeOptions = {}) {
    return this.#api.get<Schemas["Health"]>("/readyz", options);
  }

  /** Returns the node's metrics in the OpenMetrics text format. */
  async metrics(options: CallOptions = {}): Promise<string> {
    return this.#api.text("/metrics", options);
  }

  /** Returns the OpenAPI document. */
  async openapi(options: CallOptions = {}) {
    return this.#api.get<JsonObject>("/openapi.json", options);
  }

  /** Returns the node's settings and their sources, with secrets masked. */
  async config(options: CallOptions = {}) {
    return this.#api.get<Schemas["NodeConfig"]>("/v1/config", options);
  }

  /** Changes the node's log level until it restarts, and returns the previous one. */
  async setLogLevel(level: string, options: CallOptions = {}) {
    const body = JSON.stringify({ level });
    const request = { method: "PUT", path: "/v1/log-level", body } as const;
    return this.#api.send<Schemas["LogLevelChanged"]>(request, options);
  }
}
