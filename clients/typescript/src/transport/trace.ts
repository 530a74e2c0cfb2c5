// Trace context from OpenTelemetry. All copies of `@opentelemetry/api` 1.x in a program share their
// propagator and context manager through one global, so the client does not have to import it.

type Carrier = Record<string, string>;

interface OpenTelemetry {
  context?: { active(): unknown; with<R>(context: unknown, call: () => R): R };
  propagation?: {
    inject(context: unknown, carrier: Carrier, setter: typeof SETTER): void;
    extract(context: unknown, carrier: Carrier, getter: typeof GETTER): unknown;
  };
}

const API = Symbol.for("opentelemetry.js.api.1");
const SETTER = {
  set(carrier: Carrier, name: string, value: string) {
    carrier[name] = value;
  },
};
const GETTER = { keys: Object.keys, get: (carrier: Carrier, name: string) => carrier[name] };

const openTelemetry = () => (globalThis as { [API]?: OpenTelemetry })[API];

/** Returns the headers that carry the active context, if there is one. */
export function traceHeaders(): Carrier | undefined {
  const api = openTelemetry();
  if (!api?.context || !api.propagation) return undefined;
  const headers: Carrier = {};
  api.propagation.inject(api.context.active(), headers, SETTER);
  return Object.keys(headers).length > 0 ? headers : undefined;
}

/** Returns the active context, if the program uses OpenTelemetry. */
export function activeContext(): unknown {
  return openTelemetry()?.context?.active();
}

/** Runs `call` in the context `base`, with the span that `traceparent` names as the active one. */
export function inTrace<R>(base: unknown, traceparent: string | undefined, call: () => R): R {
  const { context, propagation } = openTelemetry() ?? {};
  if (!context) return call();
  const outer = base ?? context.active();
  const joined = traceparent && propagation?.extract(outer, { traceparent }, GETTER);
  return context.with(joined ?? outer, call);
}
