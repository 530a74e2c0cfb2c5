import type { Drawing, Problem } from "./types";

export type * from "./types";

/** Runs the grid layout in a Web Worker. Resolves to nothing if it finds no drawing. */
export function drawOnGrid(problem: Problem, signal: AbortSignal) {
  signal.throwIfAborted();
  const worker = new Worker(new URL("./worker.ts", import.meta.url), { type: "module" });
  return new Promise<Drawing | undefined>((resolve, reject) => {
    signal.addEventListener("abort", () => reject(signal.reason));
    worker.onmessage = ({ data }) => resolve(data);
    worker.onerror = ({ message }) => reject(new Error(message ?? "its script cannot be loaded"));
    worker.postMessage(problem);
  }).finally(() => worker.terminate());
}
