#!/usr/bin/env bash
# The layered algorithm can wrap a long graph into rows (`wrapping.strategy` MULTI_EDGE). If the edges
# have labels, elkjs 0.13.0 then lets some long edges end outside the drawing instead of at their
# targets, and reports no error. Without the labels, or without wrapping, all edges arrive.
#
# Output seen, for a chain of four nodes with a shortcut from the first to the last:
#   OFF with labels: all edges arrive
#   MULTI_EDGE without labels: all edges arrive
#   MULTI_EDGE with labels: ad ends at 422, -183
#
# When the console wraps a map, it therefore passes each label as a node.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --silent --prefix . --ignore-scripts --no-audit --no-fund elkjs@0.13.0

node --input-type=module - <<'JS' | tee seen
import ELK from "elkjs";

for (const [wrapping, labels] of [
  ["OFF", "with"],
  ["MULTI_EDGE", "without"],
  ["MULTI_EDGE", "with"],
]) {
  const graph = await new ELK().layout({
    id: "root",
    layoutOptions: { "elk.algorithm": "layered", "elk.layered.wrapping.strategy": wrapping },
    children: [..."abcd"].map((id) => ({ id, width: 100, height: 40 })),
    edges: ["ab", "bc", "cd", "ad"].map((id) => ({
      id,
      sources: [id[0]],
      targets: [id[1]],
      labels: labels === "with" ? [{ text: id, width: 40, height: 20 }] : [],
    })),
  });
  const lost = graph.edges.flatMap(({ id, sections }) => {
    const { x, y } = sections.at(-1).endPoint;
    const to = graph.children.find((node) => node.id === id[1]);
    const gap = Math.max(to.x - x, x - to.x - to.width, to.y - y, y - to.y - to.height);
    return gap < 1 ? [] : `${id} ends at ${x}, ${y}`;
  });
  console.log(`${wrapping} ${labels} labels: ${lost.join("; ") || "all edges arrive"}`);
}
JS

diff seen - <<'EXPECTED'
OFF with labels: all edges arrive
MULTI_EDGE without labels: all edges arrive
MULTI_EDGE with labels: ad ends at 422, -183
EXPECTED
