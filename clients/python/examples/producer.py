"""Defines the queue, enqueues jobs, and waits for a result from worker.py."""

import asyncio
from pathlib import Path

from jobs import JOBS

import quorate

DEFINITION = Path(__file__).with_name("jobs.toml").read_text()


async def main() -> None:
    async with quorate.AsyncClient() as client:
        await client.apply(JOBS, DEFINITION)
        job = await client.create(JOBS, context={"tenant": "acme", "payload": "hello"})
        # One atomic request creates this job and delays it by an hour.
        await client.propose(
            JOBS, "reminder", "delay", {"ms": 3_600_000}, create=True, context={"tenant": "acme"}
        )
        result = await client.wait(JOBS, job["id"], states=["Done", "Dead"])
        if result["outcome"] == "reached":
            print(result["state"], result["context"].get("result"))


asyncio.run(main())
