// Requests through Node's own HTTP client. Its `fetch` takes no certificates, and more than doubles
// the CPU time of a request, which is what limits a worker with few slots.

import http, { type IncomingMessage } from "node:http";
import https from "node:https";
import type { SecureContextOptions } from "node:tls";
import type { Http, HttpResponse } from "../transport/http.js";

/** An unused connection is closed before a node or a proxy does, which could break a request. */
const KEEP_ALIVE = { keepAlive: true, timeout: 4000 };

/** Sends requests over a new pool of connections. Idle ones do not keep the process alive. */
export function nodeHttp(tls: SecureContextOptions = {}): Http {
  const plain = new http.Agent(KEEP_ALIVE);
  const secure = new https.Agent({ ...KEEP_ALIVE, ...tls });
  return ({ method, url, headers, body }) => {
    const request = url.startsWith("https:")
      ? https.request(url, { method, headers, agent: secure })
      : http.request(url, { method, headers, agent: plain });
    let message: IncomingMessage | undefined;
    const response = new Promise<HttpResponse>((resolve, reject) => {
      request.on("error", reject);
      request.on("response", (received) => {
        message = received;
        resolve(toResponse(received));
      });
    });
    request.end(body);
    return { response, abort: (reason) => (message ?? request).destroy(reason) };
  };
}

function toResponse(message: IncomingMessage): HttpResponse {
  let parts: AsyncIterator<Uint8Array> | undefined;
  return {
    status: message.statusCode ?? 0,
    header: (name) => message.headers[name]?.toString(),
    async read() {
      parts ??= message[Symbol.asyncIterator]();
      return (await parts.next()).value;
    },
  };
}
