// Reads a list of { mermaid, dot } from stdin and renders each with the real tool. Prints what they
// drew: the text and the parent of each state, and the label of each arrow.
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import mermaid from "mermaid";

const ENTITIES = { lt: "<", gt: ">", amp: "&", quot: '"', apos: "'", "#39": "'" };
const text = (svg) => svg.replace(/<[^>]*>/g, "").replace(/&(#?\w+);/g, (_, name) => ENTITIES[name]);

async function withMermaid(source) {
  const { svg, warnings } = await mermaid.render("diagram", source);
  if (warnings.length) throw new Error(JSON.stringify(warnings));
  const groups = [...svg.matchAll(/<g class="([^"]*)" data-id="([^"]*)"([^>]*)>(.*?)<\/g>/gs)];
  const all = (kind) => groups.filter(([, names]) => names.split(" ").includes(kind));
  // Mermaid puts an unnamed box around each region, which is not a state.
  const named = all("statediagram-state").filter(([, , id]) => !id.includes(":region"));
  const boxes = named.map(([, names, id, attributes, content]) => {
    const [left, top] = attributes.match(/translate\((.*),(.*)\)/)?.slice(1).map(Number) ?? [0, 0];
    const [x, y, width, height] = content.match(/x="(.*?)" y="(.*?)" width="(.*?)" height="(.*?)"/).slice(1).map(Number);
    return { id, text: text(content), x: left + x, y: top + y, width, height };
  });
  const contains = (a, b) => a.x < b.x && a.y < b.y && a.x + a.width > b.x + b.width && a.y + a.height > b.y + b.height;
  const parent = (box) => boxes.filter((other) => contains(other, box)).sort((a, b) => a.width - b.width)[0];
  const states = Object.fromEntries(boxes.map((box) => [box.id, { text: box.text, parent: parent(box)?.id }]));
  for (const [, , id] of all("note-edge")) {
    const [state, note] = id.split("-");
    states[state].text += text(all("statediagram-note").find(([, , other]) => other === note)[4]);
  }
  const arrows = {};
  for (const [, , id, , content] of all("edgeLabel")) {
    const [, from, to] = all("transition").find(([, , other]) => other === id)[3].match(/e:(\w+)&gt;(\w+)/);
    arrows[`${from} ${to}`] = text(content);
  }
  return { states, arrows };
}

function withGraphviz(source) {
  // Warnings go to stderr, and would make the JSON invalid.
  const { objects, edges } = JSON.parse(execFileSync("sh", ["-c", "dot -Tjson 2>&1"], { input: source }));
  const drawn = (object) => (object._ldraw_ ?? []).map((operation) => operation.text ?? "").join("");
  const id = (object) => object?.name.replace("cluster_", "s");
  const states = {};
  for (const object of objects.filter(({ shape }) => shape !== "point")) {
    const around = objects.filter(({ nodes = [], subgraphs = [] }) => [...nodes, ...subgraphs].includes(object._gvid));
    states[id(object)] = { text: drawn(object), parent: id(around.sort((a, b) => a.nodes.length - b.nodes.length)[0]) };
  }
  const arrow = (edge) => [`${id(objects[edge.tail])} ${id(objects[edge.head])}`, drawn(edge)];
  return { states, arrows: Object.fromEntries(edges.filter(drawn).map(arrow)) };
}

const results = [];
for (const sources of JSON.parse(readFileSync(0, "utf8"))) {
  results.push({ mermaid: await withMermaid(sources.mermaid), dot: withGraphviz(sources.dot) });
}
console.log(JSON.stringify(results));
