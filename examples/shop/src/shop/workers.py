"""The handlers of the tasks. Each function is named after its task in machines/.

A handler can run more than once, for example after a crash. `task.id` is the same in all attempts,
so it serves as the idempotency key. Any exception but `PermanentError` leads to a retry.

An undo task receives the id of the task or the child that it undoes as `task.input.id`.
"""

from quorate import Client, PermanentError, Task

from . import services

client = Client()
checkout = client.worker("checkout", stop_timeout=3)
# The same worker serves the parcels, so `checkout.run()` runs all handlers.
parcel = checkout.machine("parcel")


@checkout.task
def reserve(task: Task) -> None:
    try:
        services.reserve_stock(task.instance, task.input.skus, key=task.id)
    except services.RefusedError as error:
        raise PermanentError("sold_out") from error


@checkout.task
def release(task: Task) -> None:
    services.release_stock(key=task.input.id)


@checkout.task
def charge(task: Task) -> None:
    try:
        services.charge_card(task.instance, task.input.card, task.input.cents, key=task.id)
    except services.RefusedError as error:
        raise PermanentError("declined") from error


@checkout.task
def refund(task: Task) -> None:
    services.refund_card(key=task.input.id)


@parcel.task
def dispatch(task: Task) -> None:
    try:
        # The key is the id of the parcel, because that is what `recall` receives.
        services.dispatch_parcel(task.input.order, task.input.sku, key=task.instance)
    except services.RefusedError as error:
        raise PermanentError("undeliverable") from error


@checkout.task
def recall(task: Task) -> None:
    services.recall_parcel(key=task.input.id)
