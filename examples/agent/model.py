"""A stand-in for a language model, so that the example needs no account and no network."""

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Literal, TypeAlias, TypedDict


class Message(TypedDict):
    role: Literal["customer", "agent", "tool"]
    text: str


@dataclass
class Refund:
    """The model's call of a tool."""

    cents: int


Model: TypeAlias = Callable[[list[Message]], AsyncIterator[str | Refund]]


async def scripted(messages: list[Message], delay: float = 0.1) -> AsyncIterator[str | Refund]:
    """Yields the answer to the last message, one word every `delay` seconds."""
    last = messages[-1]
    if last["role"] == "tool":
        text = f"Your refund was {last['text']}."
    elif amount := re.search(r"refund \$(\d+)", last["text"]):
        text = "I will ask a colleague to approve that."
        yield Refund(cents=int(amount[1]) * 100)
    else:
        text = f"You wrote: {last['text']}"
    for word in re.findall(r"\S+\s*", text):
        await asyncio.sleep(delay)
        yield word
