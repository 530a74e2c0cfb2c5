"""The workers.

`worker` has the public classes. Both run a `Dispatcher`, which owns the slots and the leases, and
makes its `Calls` to the cluster in threads. They differ only in how a `Runner` calls a handler.

The asyncio worker uses threads for its requests too, so that a handler which blocks the event loop
delays neither the renewals nor the outcomes of the other handlers.
"""
