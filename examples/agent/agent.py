"""The worker of the support agent. It keeps nothing between two answers."""

import asyncio
import signal

import quorate

from model import Model, Refund, scripted

#: How many of the newest messages the model sees.
WINDOW = 20


async def serve(model: Model) -> None:
    async with quorate.AsyncClient() as client:
        worker = client.worker("conversation", concurrency=100)

        @worker.task
        async def answer(task: quorate.Task) -> dict[str, object]:
            start = max(task.input.length - WINDOW, 0)
            transcript = client.read_stream(task.machine, task.instance, "transcript", offset=start)
            messages = [record["item"] async for record in transcript]

            text = ""
            refund_cents = 0
            async for part in model(messages):
                if task.cancelled:
                    raise quorate.TaskError("cancelled")
                if isinstance(part, Refund):
                    refund_cents = part.cents
                else:
                    await task.append_async("tokens", [part])
                    text += part
            return {"text": text, "refund_cents": refund_cents}

        @worker.task
        async def refund(task: quorate.Task) -> None:
            # Call your payment provider here, with `task.id` as the idempotency key.
            print(f"refunded {task.input.cents} cents in conversation {task.instance}")

        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, worker.stop)
        await worker.run()


if __name__ == "__main__":
    asyncio.run(serve(scripted))
