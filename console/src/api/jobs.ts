import { useMutation, useQuery } from "@tanstack/react-query";
import type { BulkJob, JobOptions } from "quorate";
import { useClient } from "./session";
import { useWrite } from "./writes";

const PROGRESS_INTERVAL_MS = 500;

/** Makes the dry run of a bulk job, then starts the job, and follows its progress. */
export function useBulkJob<Request>(
  scope: unknown[],
  send: (request: Request, options: JobOptions) => Promise<BulkJob>,
) {
  const client = useClient();
  const preview = useMutation({
    mutationFn: (request: Request) => send(request, { dry_run: true }),
  });
  const start = useWrite(scope, (request: Request, identity) =>
    send(request, { ...identity, wait: false }),
  );
  const id = start.data?.status === "running" ? start.data.id : 0;
  const progress = useQuery({
    queryKey: ["bulk-job", id],
    queryFn: ({ signal }) => client.jobs.get(id, { signal }),
    enabled: id !== 0,
    refetchInterval: ({ state }) =>
      (state.data?.status ?? "running") === "running" && PROGRESS_INTERVAL_MS,
  });
  return {
    preview,
    start,
    /** The job, once it has started. */
    job: progress.data ?? start.data,
    error: preview.error ?? start.error ?? progress.error,
    reset() {
      preview.reset();
      start.reset();
    },
  };
}
