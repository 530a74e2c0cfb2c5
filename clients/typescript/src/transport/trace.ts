// Trace context from OpenTelemetry. All copies of `@opentelemetry/api` 1.x in a program share their
// propagator and context manager through one global, so the client does not have to import it.

type Carrier = Record<string, string>;

interface OpenTelemetry {
  context?: { active(): unknown };
  propagation?: { inject(context: unknown, carrier: Carrier, setter: typeof SETTER): void };
}

const API = Symbol.for("opentelemetry.js.api.1");
const SETTER = {
  set(carrier: Carrier, name: string, value: string) {
    carrier[name] = value;
  },
};

/** Returns the headers that carry the active context, if there is one. */
export function traceHeaders(): Carrier | undefined {
  const api = (globalThis as { [API]?: OpenTelemetry })[API];
  if (!api?.context || !api.propagation) return undefined;
  const headers: Carrier = {};
  api.propagation.inject(api.context.active(), headers, SETTER);
  return Object.keys(headers).length > 0 ? headers : undefined;
}
