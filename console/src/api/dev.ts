// The routes with which `quorate dev` controls the processes of its nodes.

/** Whether `quorate dev` serves the page. It says so with the query `?dev`. */
export const isDev = location.search === "?dev";

export interface NodeProcess {
  id: number;
  api: string;
  state: "running" | "paused" | "ended";
}

export type ProcessAction = "kill" | "pause" | "resume" | "start";

async function send(path: string, init: RequestInit): Promise<NodeProcess[]> {
  const response = await fetch(path, init);
  const body = await response.json();
  if (!response.ok) throw new Error(body.detail);
  return body;
}

export const listProcesses = (signal: AbortSignal) => send("/dev/nodes", { signal });

export const controlProcess = (id: number, action: ProcessAction) =>
  send(`/dev/nodes/${id}/${action}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
  });
