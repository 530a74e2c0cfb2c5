"""The worker that charges subscriptions. `python billing.py` runs it."""

from dataclasses import dataclass, field
from datetime import datetime

import quorate


@dataclass(frozen=True)
class Invoice:
    customer: str
    cents: int
    issued: datetime
    until: datetime


class CardDeclinedError(Exception):
    """The bank has refused the payment."""


@dataclass
class Provider:
    """Stands in for a payment provider. Like a real one, it charges once for each key."""

    paid: dict[str, Invoice] = field(default_factory=dict)
    declined_customers: set[str] = field(default_factory=set)
    loses_responses: bool = False

    def charge(self, invoice: Invoice, idempotency_key: str) -> None:
        if idempotency_key not in self.paid:
            if invoice.customer in self.declined_customers:
                raise CardDeclinedError
            self.paid[idempotency_key] = invoice
        if self.loses_responses:
            raise TimeoutError("the payment provider has not responded")


def create_worker(client: quorate.Client, provider: Provider) -> quorate.Worker:
    worker = client.worker("subscription")

    @worker.task
    def charge(task: quorate.Task) -> None:
        invoice = Invoice(
            customer=task.instance,
            cents=task.input.cents,
            issued=datetime.fromisoformat(task.input.at),
            until=datetime.fromisoformat(task.input.until),
        )
        try:
            provider.charge(invoice, idempotency_key=task.id)
        except CardDeclinedError as error:
            raise quorate.PermanentError("declined") from error

    return worker


if __name__ == "__main__":
    create_worker(quorate.Client(), Provider()).run()
