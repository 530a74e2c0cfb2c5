"""The agent, with a model that pauses after its first word while the file in `argv[1]` exists."""

import asyncio
import sys
from collections.abc import AsyncIterator
from pathlib import Path

from agent import serve
from model import Message, Refund, scripted


async def held(messages: list[Message]) -> AsyncIterator[str | Refund]:
    async for part in scripted(messages, delay=0):
        yield part
        while Path(sys.argv[1]).exists():
            await asyncio.sleep(0.001)


asyncio.run(serve(held))
