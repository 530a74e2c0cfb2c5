"""The request that a worker should stop."""

import math
from time import monotonic


class Stop:
    """The request to stop. It has no lock, which could deadlock a signal handler."""

    def __init__(self) -> None:
        #: When it was first requested.
        self.time = math.inf
        #: When the remaining handlers are cancelled.
        self.deadline = math.inf

    def request(self, timeout: float) -> None:
        self.time = min(self.time, monotonic())
        self.deadline = min(self.deadline, monotonic() + timeout)

    def is_requested(self) -> bool:
        return self.time != math.inf
