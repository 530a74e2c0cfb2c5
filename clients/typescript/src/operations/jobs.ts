import { QuorateError } from "../errors.js";
import { type Api, checkParams, split } from "../transport/api.js";
import type { CallOptions, Params, Schemas, WriteOptions } from "../types.js";
import { sleep } from "../util.js";
import { GeneratedJobs } from "./generated.js";

const POLL_INTERVAL_MS = 200;

/** A bulk job, or the result of its dry run. */
export type BulkJob = Schemas["BulkJob"];

/** The options of `jobs.wait`. The timeout applies to each request. */
export interface JobWaitOptions extends CallOptions {
  /** Is called each time that the job is found to be still running. */
  onProgress?: ((job: BulkJob) => void) | undefined;
}

/**
 * The options of all methods that start a bulk job. The cluster runs the job, so it continues if the
 * call fails or is aborted. Neither a rejected instance nor a cancellation throws: check `failed` and
 * `status` of the result.
 */
export interface JobOptions extends WriteOptions, JobWaitOptions {
  /** Only reports what would happen. */
  dry_run?: boolean | undefined;
  /** With `false`, returns as soon as the job has started. */
  wait?: boolean | undefined;
}

/** Bulk jobs: `client.jobs`. `client.bulk` and other methods start them. */
export class Jobs extends GeneratedJobs {
  /** Returns a job once it has ended. */
  async wait(id: number, { onProgress, ...call }: JobWaitOptions = {}): Promise<BulkJob> {
    for (;;) {
      const job = await this.get(id, call);
      if (job.status !== "running") return job;
      onProgress?.(job);
      await sleep(POLL_INTERVAL_MS, call.signal);
    }
  }
}

/** Starts a job. `options` also has the fields of the request. */
export async function runJob(
  api: Api,
  url: string,
  options: JobOptions & { params?: Params | undefined },
): Promise<BulkJob> {
  checkParams(options.params);
  const { wait = true, onProgress, ...request } = options;
  const send = (next = {}) => api.write<Schemas["BulkOutcome"]>("POST", url, request, next);
  let job: BulkJob = await send();
  // Only a dry run has a cursor.
  while (job.cursor) {
    onProgress?.(job);
    job = await send({ cursor: job.cursor });
  }
  if (job.status !== "running" || !wait) return job;
  const { key, request: _, ageMs, actor, ...call } = split(request).call;
  return new Jobs(api).wait(job.id, { ...call, onProgress }).catch((error: unknown) => {
    const isOwn = error instanceof QuorateError && error !== call.signal?.reason;
    throw isOwn ? Object.assign(error, { applied: "yes" }) : error;
  });
}
