// Requests through Node's own HTTP client. Its `fetch` takes no certificates, and more than doubles
// the CPU time of a request, which is what limits a worker with few slots.

import http, { type IncomingMessage, type RequestOptions } from "node:http";
import https from "node:https";
import type { SecureContextOptions } from "node:tls";
import { urlToHttpOptions } from "node:url";
import type { Http, HttpResponse } from "../transport/http.js";

/** An unused connection is closed before a node or a proxy does, which could break a request. */
const KEEP_ALIVE = { keepAlive: true, timeout: 4000 };

/** Sends requests over a new pool of connections. Idle ones do not keep the process alive. */
export function nodeHttp(tls: SecureContextOptions = {}): Http {
  const plain = new http.Agent(KEEP_ALIVE);
  const secure = new https.Agent({ ...KEEP_ALIVE, ...tls });
  const addresses = new Map<string, RequestOptions>();
  return ({ method, origin, path, headers, body }) => {
    if (!addresses.has(origin)) addresses.set(origin, urlToHttpOptions(new URL(origin)));
    const { protocol, hostname, port } = addresses.get(origin) as RequestOptions;
    const request =
      protocol === "https:"
        ? https.request({ method, hostname, port, path, headers, agent: secure })
        : http.request({ method, hostname, port, path, headers, agent: plain });
    let message: IncomingMessage | undefined;
    const response = new Promise<HttpResponse>((resolve, reject) => {
      request.on("error", reject);
      // If the response ends while the body is still being written, Node 20 stops listening to the
      // socket, and a failed write would be an uncaught exception.
      request.on("socket", (socket) => {
        if (!request.reusedSocket) socket.on("error", () => {});
      });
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
    readText: (onPart) =>
      new Promise((resolve, reject) => {
        message.setEncoding("utf8").on("data", onPart).on("error", reject);
        message.on("close", () =>
          message.readableEnded ? resolve() : reject(new Error("aborted")),
        );
      }),
  };
}
