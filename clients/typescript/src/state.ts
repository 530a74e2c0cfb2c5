// Tests on the `state` of an instance.

import type { Leaf } from "./types.js";

/** The paths in `P`, and those of their ancestors. */
type WithAncestors<P> = P extends `${infer Head}.${infer Tail}`
  ? Head | `${Head}.${WithAncestors<Tail> & string}`
  : P;

/**
 * Whether the state with the full path `path` is active in `state`, the state of an instance.
 * Unlike `===`, this also matches parents, and the states in parallel regions.
 *
 * @example
 * inState("On.Light.Dim,On.Link.Up", "On.Link"); // true
 */
export function inState<S extends string>(
  state: S,
  path: NoInfer<S | (WithAncestors<Leaf<S>> & string)>,
): boolean {
  const leaves = state.split(",").map((leaf) => `${leaf}.`);
  return path.split(",").every((one) => leaves.some((leaf) => leaf.startsWith(`${one}.`)));
}
