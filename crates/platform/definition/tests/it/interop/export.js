// Exports a machine with every kind of inline function. `exportConfig` comes from docs/guides/xstate.md.
import { readFileSync } from "node:fs";
import { and, assign, createMachine, fromPromise, not, raise, stateIn } from "xstate";

readFileSync(0);
const machine = createMachine({
  initial: "a",
  context: () => ({ n: 0 }),
  states: {
    a: {
      entry: [raise({ type: "INC" }), () => track()],
      invoke: { src: fromPromise(async () => 1) },
      on: {
        SHIP: { guard: and(["paid", not("blocked")]), target: "b" },
        HOLD: { guard: not("paid"), target: "b" },
        STOP: { guard: ({ context }) => context.n > 1, target: "b" },
        WAIT: { guard: stateIn("a"), target: "b" },
        INC: { actions: assign({ n: 1 }) },
        SKIP: undefined,
      },
    },
    b: { type: "final" },
  },
});
console.log(JSON.stringify([exportConfig(machine)]));
