#!/usr/bin/env bash
# XState 5.33.4 selects the `always` transitions of parallel regions in the order in which their leaves
# were entered. SCXML (`selectEventlessTransitions`) prescribes document order. So two actors with the
# same state and context can end in different states after the same event.
#
# Output seen:
#   {"both":{"a":"on","b":"on"}} after a, b; then go: aWon
#   {"both":{"a":"on","b":"on"}} after b, a; then go: bWon
#
# Quorate always selects in the order of the regions.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --silent --prefix . xstate@5.33.4

node --input-type=module <<'JS'
import assert from "node:assert";
import { assign, createActor, createMachine } from "xstate";

const region = (name) => {
  const always = { guard: ({ context }) => context.go, target: `#m.${name}Won` };
  return { initial: "off", states: { off: { on: { [name]: "on" } }, on: { always } } };
};
const both = { type: "parallel", states: { a: region("a"), b: region("b") } };
const on = { go: { actions: assign({ go: true }) } };
const machine = createMachine({ id: "m", initial: "both", on, states: { both, aWon: {}, bWon: {} } });
const results = [["a", "b"], ["b", "a"]].map((events) => {
  const actor = createActor(machine).start();
  events.forEach((type) => actor.send({ type }));
  const before = JSON.stringify(actor.getSnapshot().value);
  actor.send({ type: "go" });
  console.log(`${before} after ${events.join(", ")}; then go: ${actor.getSnapshot().value}`);
  return actor.getSnapshot().value;
});
assert.deepEqual(results, ["aWon", "bWon"], "the behaviour has changed");
JS
