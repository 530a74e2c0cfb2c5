"""The workers.

`worker` has the public classes. Both run a `Dispatcher`, which shares the slots among a
`MachineRun` for each machine. That keeps the leases, and makes its `Calls` to the cluster in
threads. The two workers differ only in how a `Runner` calls a handler.

The asyncio worker uses threads for its requests too, so that a handler which blocks the event loop
delays neither the renewals nor the outcomes of the other handlers.
"""
