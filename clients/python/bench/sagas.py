"""Starts sagas of empty steps, runs the steps and waits, for `quorate-bench clients`."""

import asyncio

from rounds import job, serve, serve_async

import quorate


async def with_quorate() -> None:
    """Measures callers and a worker that share a client."""

    async def step(_: quorate.Task) -> None:
        pass

    async def call() -> None:
        result = await client.create_and_wait("saga")
        assert (result["outcome"], result["state"]) == ("reached", "Done")

    async with quorate.AsyncClient(job.address) as client:
        worker = client.worker("saga")
        for number in range(1, job.steps + 1):
            worker.task(f"step_{number}", step)
        running = asyncio.create_task(worker.run())
        await serve_async(call)
        worker.stop()
        await running


def with_dbos() -> None:
    """Measures direct calls of a workflow, which involve no queue and no polling.

    The callers are threads, because DBOS needs more CPU time for a workflow under asyncio.
    """
    from dbos import DBOS

    DBOS(config={"name": "bench", "system_database_url": job.address, "log_level": "WARNING"})

    @DBOS.step()
    def step() -> None:
        pass

    @DBOS.workflow()
    def saga() -> None:
        for _ in range(job.steps):
            step()

    DBOS.launch()
    serve(saga)
    DBOS.destroy()


if job.library == "DBOS":
    with_dbos()
else:
    asyncio.run(with_quorate())
