import type { CallOptions, Schemas } from "../types.js";
import { GeneratedNode } from "./generated.js";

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
export class Node extends GeneratedNode {
  /** Waits until a node is live. Throws `UnavailableError` at the timeout. */
  async live(options: ProbeOptions = {}) {
    return this.api.get<Schemas["Health"]>("/livez", options);
  }

  /** Waits until a node can serve requests. Throws `UnavailableError` at the timeout. */
  async ready(options: ProbeOptions = {}) {
    return this.api.get<Schemas["Health"]>("/readyz", options);
  }
}
