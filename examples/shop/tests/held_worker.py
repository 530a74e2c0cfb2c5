"""Runs the shop's worker, with services whose responses a test can hold back.

A call has its effect, and then does not return while the file `holds/ORDER.FUNCTION` exists.
"""

import logging
import time
from pathlib import Path

from shop import services, workers


def make_holdable(name: str) -> None:
    function = getattr(services, name)

    def call(order: str, *arguments: object, key: str) -> None:
        function(order, *arguments, key=key)
        while Path(f"holds/{order}.{name}").exists():
            time.sleep(0.05)

    setattr(services, name, call)


if __name__ == "__main__":
    make_holdable("charge_card")
    make_holdable("dispatch_parcel")
    services.INITIAL_STOCK = dict.fromkeys(services.INITIAL_STOCK, 1_000_000)
    # Declined cards and refused parcels are part of the load, and would hide other warnings.
    handler = logging.StreamHandler()
    handler.addFilter(lambda record: "failed permanently" not in record.getMessage())
    logging.basicConfig(handlers=[handler])
    print("ready", flush=True)
    workers.checkout.run()
