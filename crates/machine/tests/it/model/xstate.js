// Compares Quorate with the XState library. Reads machine definitions, event sequences and Quorate's results from stdin, and runs the same events in
// XState. Fails and prints the first step after which XState's state or data differs from Quorate's.
const { readFileSync } = require("fs");
const { SimulatedClock, assign, createActor, createMachine } = require("xstate");

// Compiles a guard or an assignment from a test machine into a JavaScript function. The syntax is already JavaScript, so text replacement is enough:
// `ctx` becomes `context`, a missing `event.x` becomes 0, and `==` and `!=` become strict comparisons.
const code = (text) =>
  new Function("args", "const { context, event } = args; return " + text
    .replaceAll("ctx.", "context.").replaceAll("event.x", "(event.x ?? 0)").replaceAll("==", "===").replaceAll("!===", "!=="));

const transition = ({ target, guard, assign: values, reenter }) => ({
  target,
  reenter: reenter === true,
  ...(guard && { guard: code(guard) }),
  ...(values && { actions: assign({ n: code(values.n) }) }),
});

const transitions = (all) => [all].flat().map(transition);

function machineOf(definition) {
  const states = {};
  for (const [name, state] of Object.entries(definition.states)) {
    const on = {};
    for (const [event, all] of Object.entries(state.on ?? {})) on[event] = transitions(all);
    states[name] = { on, ...(state.type && { type: state.type }) };
    if (state.timeout) {
      // In Quorate, a timeout transition back to the current state restarts the timeout. XState needs `reenter` to do the same.
      const all = transitions(state.onTimeout).map((one) => ({ ...one, reenter: true }));
      states[name].after = { [parseInt(state.timeout)]: all };
    }
  }
  return createMachine({ initial: definition.initial, context: { n: 0 }, states });
}

let played = 0;
for (const line of readFileSync(0, "utf8").trim().split("\n")) {
  const { definition, steps, seen } = JSON.parse(line);
  const clock = new SimulatedClock();
  const actor = createActor(machineOf(definition), { clock }).start();
  steps.forEach((step, place) => {
    if (step.wait) clock.increment(step.wait);
    else if (actor.getSnapshot().status === "active") actor.send({ type: step.event, x: step.x });
    const { value, context } = actor.getSnapshot();
    const now = `${value} ${context.n}`;
    if (now !== seen[place]) {
      console.log(`step ${place} of ${JSON.stringify(steps)}: XState is in ${now}, Quorate in ${seen[place]}\n${JSON.stringify(definition)}`);
      process.exit(1);
    }
  });
  played += 1;
}
console.log(`${played} sequences`);
