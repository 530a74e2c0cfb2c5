#!/usr/bin/env bash
# `elk.nodeSize.minimum` is a width and a height. In a layered layout that runs downwards and includes
# the children of nested nodes, elkjs 0.13.0 swaps the two for a parent node. With another direction,
# or when each level is laid out separately, it does not.
#
# Output seen, for a minimum of 300 x 100:
#   SEPARATE_CHILDREN DOWN: 300 x 100
#   INCLUDE_CHILDREN RIGHT: 300 x 100
#   INCLUDE_CHILDREN DOWN: 100 x 300
#
# The console therefore passes the minimum swapped, so that a parent state is as wide as its name.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --silent --prefix . --ignore-scripts --no-audit --no-fund elkjs@0.13.0

node --input-type=module - <<'JS' | tee seen
import ELK from "elkjs";

for (const [hierarchy, direction] of [
  ["SEPARATE_CHILDREN", "DOWN"],
  ["INCLUDE_CHILDREN", "RIGHT"],
  ["INCLUDE_CHILDREN", "DOWN"],
]) {
  const layout = { "elk.algorithm": "layered", "elk.direction": direction };
  const minimum = { "elk.nodeSize.constraints": "MINIMUM_SIZE", "elk.nodeSize.minimum": "(300,100)" };
  const child = { id: "child", width: 20, height: 20 };
  const graph = await new ELK().layout({
    id: "root",
    layoutOptions: { ...layout, "elk.hierarchyHandling": hierarchy },
    children: [{ id: "parent", layoutOptions: { "elk.direction": direction, ...minimum }, children: [child] }],
  });
  const [{ width, height }] = graph.children;
  console.log(`${hierarchy} ${direction}: ${width} x ${height}`);
}
JS

diff seen - <<'EXPECTED'
SEPARATE_CHILDREN DOWN: 300 x 100
INCLUDE_CHILDREN RIGHT: 300 x 100
INCLUDE_CHILDREN DOWN: 100 x 300
EXPECTED
