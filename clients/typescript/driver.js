// Lets e2e/tests/it/clients/conformance.rs control the TypeScript client. Reads one JSON call per line from stdin, and writes one JSON result per line to stdout.
import { createInterface } from "node:readline";
import { Client, QuorateError } from "./quorate.js";

let client = new Client(undefined, { timeoutMs: 120_000 });
let feed;

const collect = async (items, count = Infinity) => {
  const all = [];
  while (all.length < count) {
    const { value, done } = await items.next();
    if (done) break;
    all.push(value);
  }
  return all;
};

const calls = {
  connect: async (a) => {
    client = new Client(a.endpoints, { timeoutMs: a.timeout_ms ?? undefined });
    feed = undefined;
    return null;
  },
  apply: (a) => client.apply(a.machine, a.definition),
  create: ({ machine, ...rest }) => client.create(machine, rest),
  propose: ({ machine, id, event, ...rest }) => client.propose(machine, id, event, rest),
  propose_all: (a) => client.proposeAll(a.lines),
  get: (a) => client.get(a.machine, a.id),
  list: ({ machine, ...rest }) => collect(client.list(machine, rest)),
  count: (a) => client.count(a.machine),
  position: (a) => client.position(a.machine),
  take: (a) => client.take(a.machine, a.state, a.event, { max: a.max, waitMs: a.wait_ms }),
  watch: ({ count, ...rest }) => collect((feed ??= client.watch(rest)), count),
};

for await (const line of createInterface({ input: process.stdin })) {
  const { call, ...rest } = JSON.parse(line);
  const settled = calls[call](rest).then(
    (result) => ({ result }),
    (error) => {
      if (!(error instanceof QuorateError)) return { error: { exception: String(error) } };
      return { error: { code: error.code, applied: error.applied } };
    },
  );
  console.log(JSON.stringify(await settled));
}
process.exit();
