// Runs ELK in a Web Worker, and remembers its results.

import ELK, { type ElkNode } from "elkjs/lib/elk-api.js";
import workerUrl from "elkjs/lib/elk-worker.min.js?url";

/** Tangled graphs can take minutes. */
const TIMEOUT_MS = 20_000;
const STORAGE_KEY = "quorate.layouts";
const MAX_STORED_CHARS = 1_000_000;

const start = () => new ELK({ workerUrl, algorithms: ["layered"] });

let elk: ReturnType<typeof start> | undefined;
const worker = () => (elk ??= start());
// The worker is slow to start, so it does so ahead of need, but does not delay the first view.
setTimeout(worker, 1000);

let queue: Promise<unknown> = Promise.resolve();

/** Lays out a graph. Fails after the timeout, or if `signal` aborts before its turn. */
export function runElk(graph: ElkNode, signal: AbortSignal): Promise<ElkNode> {
  // One at a time, so that a timeout ends only the graph that caused it.
  const result = queue.then(() => {
    signal.throwIfAborted();
    return new Promise<ElkNode>((resolve, reject) => {
      const timer = setTimeout(() => {
        worker().terminateWorker();
        elk = start();
        reject(new Error(`its layout takes more than ${TIMEOUT_MS / 1000} seconds`));
      }, TIMEOUT_MS);
      worker()
        .layout(graph)
        .then(resolve, reject)
        .finally(() => clearTimeout(timer));
    });
  });
  queue = result.catch(() => {});
  return result;
}

/**
 * Like `runElk` for a graph without nesting, but passes the label of each edge as a node on it. When
 * elkjs 0.13.0 wraps a graph, some edges with labels end far from their targets.
 */
export async function runElkWithLabelNodes(graph: ElkNode, signal: AbortSignal): Promise<ElkNode> {
  const { children = [], edges = [] } = graph;
  const labels: ElkNode[] = [];
  const parts = edges.flatMap(({ labels: [label] = [], ...edge }) => {
    if (!label) return [edge];
    const id = `${edge.id} label`;
    labels.push({ id, width: label.width, height: label.height });
    return [
      { ...edge, targets: [id] },
      { ...edge, id: `${edge.id} rest`, sources: [id] },
    ];
  });
  const split = { ...graph, children: [...children, ...labels], edges: parts };
  const placed = await runElk(split, signal);
  const nodes = new Map(placed.children?.map((it) => [it.id, it]));
  const sections = new Map(placed.edges?.map((it) => [it.id, it.sections]));
  return {
    ...placed,
    children: children.flatMap(({ id }) => nodes.get(id) ?? []),
    edges: edges.map((edge) => ({
      ...edge,
      labels: edge.labels?.flatMap(() => nodes.get(`${edge.id} label`) ?? []),
      sections: [edge.id, `${edge.id} rest`].flatMap((id) => sections.get(id) ?? []),
    })),
  };
}

/** The latest results, newest first. */
function stored<T>(): [key: string, value: T][] {
  try {
    return JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "[]");
  } catch {
    return [];
  }
}

export function recall<T>(key: string): T | undefined {
  return stored<T>().find(([it]) => it === key)?.[1];
}

export function remember<T>(key: string, value: T) {
  let size = 0;
  const kept = [[key, value], ...stored<T>()].filter((entry) => {
    size += JSON.stringify(entry).length;
    return size <= MAX_STORED_CHARS;
  });
  try {
    sessionStorage.setItem(STORAGE_KEY, JSON.stringify(kept));
  } catch {
    // Storage is full or disabled, which only costs time.
  }
}
