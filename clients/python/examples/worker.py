"""A worker for the queue of `quorate init queue jobs`. Stop it with Ctrl-C."""

from jobs import JOBS, JobsContext, JobsFinishData

import quorate


def shout(job: quorate.Job[JobsContext]) -> JobsFinishData:
    return {"result": job.context["payload"].upper()}


with quorate.Client() as client:
    client.worker(
        JOBS, state="Queued", start="start", done="finish", error="fail", handler=shout
    ).run()
