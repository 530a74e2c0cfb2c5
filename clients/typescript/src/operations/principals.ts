import { path } from "../transport/api.js";
import type { Schemas, WriteOptions } from "../types.js";
import { GeneratedPrincipals } from "./generated.js";

/** Access control: `client.principals`. Managing principals needs the role `operator`. */
export class Principals extends GeneratedPrincipals {
  /** Sets the Ed25519 key for signed proposals. Signatures cover the `cluster` of the result. */
  async addKey(name: string, options: WriteOptions & Schemas["AddKey"]) {
    const url = path`/v1/principals/${name}/key`;
    return this.api.write<Schemas["PrincipalChanged"]>("PUT", url, options);
  }
}
