import { type Api, path } from "../transport/api.js";
import type { CallOptions, ReadOptions, Schemas, WriteOptions } from "../types.js";

type Changed = Schemas["PrincipalChanged"];

/** Access control: `client.principals`. Managing principals needs the role `operator`. */
export class Principals {
  readonly #api: Api;

  constructor(api: Api) {
    this.#api = api;
  }

  /** Returns the caller's name and roles. */
  async me(options: CallOptions = {}) {
    return this.#api.get<Schemas["Access"]>("/v1/access", options);
  }

  /** Returns how people sign in to the cluster. It needs no credentials. */
  async signInSettings(options: CallOptions = {}) {
    return this.#api.get<Schemas["SignIn"]>("/v1/sign-in", options);
  }

  /** Returns all principals with their roles. */
  async list(options: ReadOptions = {}): Promise<Schemas["PrincipalRow"][]> {
    return (await this.#api.get<Schemas["PrincipalList"]>("/v1/principals", options)).principals;
  }

  /**
   * Adds a principal. It is identified by the token whose SHA-256 is `token_sha256` (in hex), or
   * else by the name in its client certificate.
   */
  async add(name: string, options: WriteOptions & Schemas["AddPrincipal"]) {
    return this.#api.write<Changed>("PUT", path`/v1/principals/${name}`, options);
  }

  /** Revokes a principal on all nodes. */
  async revoke(name: string, options: WriteOptions = {}) {
    return this.#api.delete<Changed>(path`/v1/principals/${name}`, options);
  }

  /** Sets the Ed25519 key for signed proposals. Signatures cover the `cluster` of the result. */
  async addKey(name: string, options: WriteOptions & Schemas["AddKey"]) {
    return this.#api.write<Changed>("PUT", path`/v1/principals/${name}/key`, options);
  }

  /** Revokes a principal's signing key. Signatures that are already in histories stay valid. */
  async revokeKey(name: string, options: WriteOptions = {}) {
    return this.#api.delete<Changed>(path`/v1/principals/${name}/key`, options);
  }
}
