// The `state` of an instance: the path of its leaf, or in a parallel state one path for each region,
// with commas between them (docs/reference/statecharts.md, "Parallel regions").

export const leavesOf = (state: string) => state.split(",");

/** The path of the parallel state if `state` has several leaves, and otherwise that of the leaf. */
export function outerState(state: string): string {
  const [first = [], second] = leavesOf(state).map((leaf) => leaf.split("."));
  if (!second) return state;
  // The paths of two regions first differ in the names of the regions.
  const depth = first.findIndex((name, index) => name !== second[index]);
  return first.slice(0, depth).join(".");
}

/** The leaf of each region, relative to that region. It is empty outside a parallel state. */
export function regionsOf(state: string): { name: string; leaf: string; path: string }[] {
  const outer = outerState(state);
  if (outer === state) return [];
  return leavesOf(state).map((path) => {
    const [name = "", ...rest] = path.slice(outer.length + 1).split(".");
    return { name, leaf: rest.join("."), path };
  });
}

export const describeRegion = ({ name, leaf }: { name: string; leaf: string }) =>
  leaf ? `${name}: ${leaf}` : name;

/** A state as text, such as `Paid` or `InService (Connection: Online, Rental: Idle)`. */
export function describeState(state: string): string {
  const regions = regionsOf(state).map(describeRegion);
  return regions.length > 0 ? `${outerState(state)} (${regions.join(", ")})` : state;
}

/** The regions whose leaves differ, such as `Rental: Idle → Rented`. One state may lack a region. */
export function describeRegionChanges(from: string, to: string): string {
  const [before, after] = [regionsOf(from), regionsOf(to)];
  const names = new Set([...before, ...after].map(({ name }) => name));
  const changes = [...names].flatMap((name) => {
    const [old, leaf] = [before, after].map((all) => all.find((it) => it.name === name)?.leaf);
    return old === leaf ? [] : `${name}: ${old ?? "(none)"} → ${leaf ?? "(none)"}`;
  });
  return changes.join(", ");
}

/** A transition as text. Within a parallel state, it names only the regions that have changed. */
export function describeMove(from: string, to: string): string {
  const outer = outerState(from);
  if (outer === from || outer !== outerState(to)) return `${outer} → ${describeState(to)}`;
  return describeRegionChanges(from, to) || `in ${outer}`;
}
