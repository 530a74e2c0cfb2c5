import { type Api, path } from "../transport/api.js";
import type { ReadOptions, Schemas, WriteOptions } from "../types.js";

type Changed = Schemas["WebhookChanged"];

/** One parked event, or all of them. */
export type ParkedSelection = { id: string } | { all: true };

/** Webhooks, which post the feed to a URL: `client.webhooks`. They need the role `operator`. */
export class Webhooks {
  readonly #api: Api;

  constructor(api: Api) {
    this.#api = api;
  }

  /** Returns all webhooks with their state, lag and last error. */
  async list(options: ReadOptions = {}): Promise<Schemas["WebhookStatus"][]> {
    return (await this.#api.get<Schemas["WebhookList"]>("/v1/webhooks", options)).webhooks;
  }

  /** Adds a webhook or replaces its settings. The result has the `secret` if the webhook is new. */
  async set(name: string, options: WriteOptions & Schemas["SetWebhook"]) {
    return this.#api.write<Changed>("PUT", path`/v1/webhooks/${name}`, options);
  }

  /** Deletes a webhook with its parked events. */
  async delete(name: string, options: WriteOptions = {}) {
    return this.#api.delete<Changed>(path`/v1/webhooks/${name}`, options);
  }

  /** Replaces the secret of a webhook, and returns the new one. */
  async rotateSecret(name: string, options: WriteOptions & Schemas["RotateSecret"] = {}) {
    return this.#api.write<Changed>("POST", path`/v1/webhooks/${name}/rotate`, options);
  }

  /** Yields the events that a webhook has given up on. */
  async *parked(
    name: string,
    options: ReadOptions = {},
  ): AsyncGenerator<Schemas["ParkedEvent"], void> {
    const url = path`/v1/webhooks/${name}/parked`;
    for await (const page of this.#api.pages<Schemas["ParkedPage"]>(url, options)) {
      yield* page.parked;
    }
  }

  /** Schedules another delivery of parked events. */
  async redeliver(name: string, options: WriteOptions & ParkedSelection) {
    const url = path`/v1/webhooks/${name}/parked/redeliver`;
    return this.#api.write<Schemas["ParkedChanged"]>("POST", url, options);
  }

  /** Discards parked events. */
  async discard(name: string, options: WriteOptions & ParkedSelection) {
    const url = path`/v1/webhooks/${name}/parked/discard`;
    return this.#api.write<Schemas["ParkedChanged"]>("POST", url, options);
  }
}
