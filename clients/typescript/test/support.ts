import { after } from "node:test";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { type ServerOptions, startServer } from "quorate/testing";

/** The directory of the package. The tests run from build/test. */
export const ROOT = fileURLToPath(new URL("../../", import.meta.url));

for (const name of ["ENDPOINTS", "TOKEN", "CERTS", "TIMEOUT"])
  delete process.env[`QUORATE_${name}`];
export const BINARY = process.env.QUORATE_BIN || `${ROOT}../../target/debug/quorate`;
process.env.QUORATE_BIN = BINARY;

/** Starts a server for the rest of the file. */
export async function sharedServer(options?: ServerOptions) {
  const server = await startServer(options);
  after(() => server.stop());
  return server;
}

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all: T[] = [];
  for await (const item of items) all.push(item);
  return all;
}

export async function until(condition: () => unknown): Promise<void> {
  const deadline = performance.now() + 120_000;
  while (!(await condition())) {
    if (performance.now() > deadline) throw new Error(`timed out waiting for ${condition}`);
    await setTimeout(20);
  }
}

/** A promise that the test resolves. */
export function gate() {
  let open = () => {};
  const opened = new Promise<void>((resolve) => {
    open = resolve;
  });
  return { open, opened };
}
