// Finds the usual way through a machine, which the layout keeps short and straight.

import { isFailure, isWithin, ROOT, type Transition } from "./chart";
import { type Arrow, type Graph, startOf } from "./graph";

/** Without traffic to go by, success is more usual than events, and those than timers and errors. */
const ODDNESS = { task: 0, always: 0, done: 0, event: 2, timer: 4, failure: 6 };

const oddness = (it: Transition) =>
  ODDNESS[isFailure(it) ? "failure" : it.kind] + (it.guard ? 1 : 0);

/** Follows the busiest arrow out of each state, until none leads to a state not yet visited. */
export function mainPath({ states, arrows }: Graph) {
  const byPath = new Map(states.map((it) => [it.path, it]));
  const path = { states: [] as string[], arrows: new Set<Arrow>() };
  const rank = ({ transitions }: Arrow) => Math.min(ODDNESS.failure, ...transitions.map(oddness));
  const endsHere = ({ to }: Arrow) => Number(byPath.get(to)?.final);

  let next = arrows.find((it) => it.from === startOf(ROOT) && it.declared);
  while (next) {
    const here = next.to;
    path.arrows.add(next);
    path.states.push(here);
    const exits = arrows.filter(({ from, to, declared }) => {
      const applies = byPath.get(here)?.leaf ? isWithin(here, from) : from === startOf(here);
      return applies && declared && !path.states.includes(to);
    });
    [next] = exits.sort(
      (a, b) =>
        b.count - a.count ||
        rank(a) - rank(b) ||
        b.from.length - a.from.length ||
        endsHere(a) - endsHere(b),
    );
    // An optional step, such as a review, is aligned with the main path, and the usual arrow goes
    // around it.
    const parent = byPath.get(here)?.parent;
    const after = next?.to ?? ROOT;
    const isSibling = (id: string) => byPath.get(id)?.leaf && byPath.get(id)?.parent === parent;
    const optional = exits.find(
      (exit) =>
        exit !== next &&
        rank(exit) < ODDNESS.timer &&
        [here, exit.to, after].every(isSibling) &&
        arrows.some(({ from, to }) => from === exit.to && to === after),
    );
    if (optional) path.states.push(optional.to);
  }
  return path;
}
