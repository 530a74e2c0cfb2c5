"""Approves the workflow of "Coming from Temporal", which is in the module `reimbursement`."""

import asyncio
import sys

from reimbursement import Reimbursement
from temporalio import activity
from temporalio.client import Client
from temporalio.worker import Worker


@activity.defn
async def pay(cents: int) -> None:
    print(f"paying {cents}")


async def main(address: str) -> None:
    client = await Client.connect(address)
    async with Worker(client, task_queue="pay", workflows=[Reimbursement], activities=[pay]):
        workflow = await client.start_workflow(Reimbursement.run, 4200, id="1", task_queue="pay")
        await workflow.signal(Reimbursement.approve)
        print(f"result: {await workflow.result()}")


asyncio.run(main(sys.argv[1]))
