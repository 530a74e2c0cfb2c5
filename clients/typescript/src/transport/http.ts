// The part of HTTP that the client needs. Browsers provide it with `fetch`, and Node with node/http.ts.

export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

export interface HttpRequest {
  method: string;
  /** The scheme, host and port. */
  origin: string;
  /** With the query, and percent-encoded. */
  path: string;
  headers: Record<string, string>;
  body: string | undefined;
}

export interface HttpResponse {
  status: number;
  /** Returns a header, given its name in lower case. */
  header(name: string): string | undefined;
  /** Returns the next part of the body, or nothing at its end. Throws if the body is cut short. */
  read(): Promise<Uint8Array | undefined>;
  /** Instead of `read`: passes on the whole body as it arrives. Throws if it is cut short. */
  readText(onPart: (text: string) => void): Promise<void>;
}

/** A request in progress. */
export interface Exchange {
  response: Promise<HttpResponse>;
  /** Closes the connection, unless the response is complete. */
  abort(reason?: Error): void;
}

/** Sends one request, without retries or redirects. */
export type Http = (request: HttpRequest) => Exchange;

/** Sends requests with `fetch`. */
export function fetchHttp(fetch: Fetch): Http {
  async function send({ method, origin, path, headers, body }: HttpRequest, signal: AbortSignal) {
    // Without `redirect` and `window`, `fetch` copies the request in case it must repeat it.
    const init: RequestInit = { method, headers, signal, redirect: "error", window: null };
    const response = await fetch(origin + path, { ...init, body: body ?? null });
    const reader = response.body?.getReader();
    const read = async () => (await reader?.read())?.value;
    return {
      status: response.status,
      header: (name: string) => response.headers.get(name) ?? undefined,
      read,
      async readText(onPart: (text: string) => void) {
        const decoder = new TextDecoder();
        for (let part = await read(); part; part = await read()) {
          onPart(decoder.decode(part, { stream: true }));
        }
      },
    };
  }
  return (request) => {
    const controller = new AbortController();
    return {
      response: send(request, controller.signal),
      abort: (reason) => controller.abort(reason),
    };
  };
}
