"""Defines the queue, enqueues a job, and waits until worker.py has done it."""

import asyncio
from pathlib import Path

from jobs import JOBS

import quorate

DEFINITION = Path(__file__).with_name("jobs.toml").read_text()


async def main() -> None:
    async with quorate.AsyncClient() as client:
        await client.apply(JOBS, DEFINITION)
        job = await client.create(JOBS, context={"payload": "hello"})
        result = await client.wait(JOBS, job["id"])
        if result["outcome"] == "reached":
            print(result["state"])


asyncio.run(main())
