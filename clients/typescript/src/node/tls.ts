import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { createSecureContext } from "node:tls";
import { messageOf } from "../errors.js";
import type { Http } from "../transport/http.js";
import { nodeHttp } from "./http.js";

/** The files are polled, because Kubernetes replaces them by swapping a link above them. */
const RELOAD_INTERVAL_MS = 1000;

/**
 * Returns a client that trusts `ca.crt` in `directory`, and presents `tls.crt` and `tls.key` if
 * they exist. Throws `TypeError` if the files are invalid now; later, it keeps the last valid ones.
 */
export function httpWithCertificates(directory: string): Http {
  const absolute = resolve(directory);
  let current = load(absolute);
  let checked = performance.now();
  let http = nodeHttp(current.files);

  function reload() {
    checked = performance.now();
    try {
      const next = load(absolute);
      if (next.text === current.text) return;
      // Requests in progress keep their connections, which close when they have become idle.
      current = next;
      http = nodeHttp(next.files);
    } catch {
      // The files are being replaced, one at a time.
    }
  }

  return (request) => {
    if (performance.now() - checked >= RELOAD_INTERVAL_MS) reload();
    const exchange = http(request);
    exchange.response.catch(() => {
      // The retry should have the new files, if the old ones were the reason.
      checked = Number.NEGATIVE_INFINITY;
    });
    return exchange;
  };
}

function load(directory: string) {
  const read = (name: string) => readFileSync(join(directory, name), "utf8");
  try {
    const hasIdentity = ["tls.crt", "tls.key"].some((name) => existsSync(join(directory, name)));
    const identity = hasIdentity ? { cert: read("tls.crt"), key: read("tls.key") } : {};
    const files = { ca: read("ca.crt"), ...identity };
    // Node treats an empty file as absent, and ignores a CA that it cannot parse.
    if (Object.values(files).includes("")) throw new Error("a file is empty");
    new X509Certificate(files.ca);
    createSecureContext(files);
    return { files, text: JSON.stringify(files) };
  } catch (cause) {
    throw new TypeError(`invalid certificates in ${directory}: ${messageOf(cause)}`, { cause });
  }
}
