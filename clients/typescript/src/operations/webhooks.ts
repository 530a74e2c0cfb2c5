import { path } from "../transport/api.js";
import type { ReadOptions, Schemas } from "../types.js";
import { GeneratedWebhooks } from "./generated.js";

/** Webhooks, which post the feed to a URL: `client.webhooks`. They need the role `operator`. */
export class Webhooks extends GeneratedWebhooks {
  /** Yields the events that a webhook has given up on. */
  async *parked(
    name: string,
    options: ReadOptions = {},
  ): AsyncGenerator<Schemas["ParkedEvent"], void> {
    const url = path`/v1/webhooks/${name}/parked`;
    for await (const page of this.api.pages<Schemas["ParkedPage"]>(url, options)) {
      yield* page.parked;
    }
  }
}
