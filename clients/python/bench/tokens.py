"""Streams answers token by token, for `quorate-bench clients`.

Each caller starts an instance or a workflow whose only step writes `job.tokens` tokens, and waits
for its end. On both sides, a token is on disk before the step writes the next one.
"""

import asyncio

from rounds import job, serve, serve_async

import quorate

TOKEN = " token"


async def with_quorate() -> None:
    """Measures callers and a worker in one event loop."""

    async def generate(task: quorate.Task) -> None:
        for number in range(job.tokens):
            offset = await task.append_async("tokens", [TOKEN])
            assert offset == number

    async def call() -> None:
        result = await client.create_and_wait("answer")
        assert (result["outcome"], result["state"]) == ("reached", "Done")

    async with quorate.AsyncClient(job.address) as client:
        worker = client.worker("answer", concurrency=job.callers)
        worker.task(generate)
        running = asyncio.create_task(worker.run())
        await serve_async(call)
        worker.stop()
        await running


def with_dbos() -> None:
    """Measures writes from a step, which are cheaper than those from the workflow itself."""
    from dbos import DBOS

    DBOS(config={"name": "bench", "system_database_url": job.address, "log_level": "WARNING"})

    @DBOS.step()
    def generate() -> None:
        for _ in range(job.tokens):
            DBOS.write_stream("tokens", TOKEN)

    @DBOS.workflow()
    def answer() -> None:
        generate()

    DBOS.launch()
    serve(answer)
    DBOS.destroy()


if job.library == "DBOS":
    with_dbos()
else:
    asyncio.run(with_quorate())
