"""An order workflow that waits for an approval, retries a payment, and refunds what it cannot ship.

    python examples/order_workflow.py

Expect ``book: shipped``, ``piano: refunded`` and ``yacht: denied``, each after the lines of its steps. The node that
takes the orders stops while they wait for approval. A new node finishes them, and reserves nothing a second time.
"""

import asyncio
import tempfile
from datetime import timedelta

from ringcast import DurableActor, Node, RunHandle, handler, provided, run, start

PRICES = {"book": 950, "piano": 400_000, "yacht": 90_000_000}
BUDGET = 1_000_000


class CarrierError(Exception):
    """The carrier refuses the parcel, so a retry would not help."""


class Payments:
    """Stands in for a payment service on a bad network: the first reply to each request is lost."""

    def __init__(self) -> None:
        self._seen: set[str | None] = set()

    async def book(self, cents: int, idempotency_key: str | None) -> None:
        if idempotency_key not in self._seen:
            self._seen.add(idempotency_key)
            print(f"  booked {cents:+} cents")
            raise ConnectionError("the reply was lost")


async def reserve(item: str) -> None:
    print(f"  reserved the {item}")


async def release(item: str) -> None:
    print(f"  released the {item}")


async def ship(item: str) -> None:
    if item == "piano":
        raise CarrierError("too heavy")


class Order(DurableActor[None], name="orders.Order"):
    payments = provided(Payments)

    @handler(resumable=True)
    async def place(self, item: str, cents: int) -> str:
        step = self.context.step

        async def book(amount: int) -> None:
            # All attempts of a step have the same `message_id`, by which the service recognizes a retry.
            await self.payments.book(amount, self.context.message_id)

        await step("reserve", reserve, item)
        decision = await self.context.approval("budget", cents, timeout=timedelta(days=3))
        if not decision.approved:
            await step("release", release, item)
            return "denied"

        await step("charge", book, cents, tries=5)
        try:
            await step("ship", ship, item)
        except CarrierError:
            await step("refund", book, -cents, tries=20)
            await step("release", release, item)
            return "refunded"
        return "shipped"


def new_node(folder: str) -> Node:
    return Node(discovery=[], store=f"sqlite:///{folder}/orders.db", provide={Payments: Payments})


async def main(folder: str) -> None:
    run_ids: dict[str, str] = {}
    async with new_node(folder) as node:
        for item, cents in PRICES.items():
            order = await start(node.ref(Order, item).place, item, cents)
            run_ids[item] = order.id
            while not await order.approvals():  # noqa: ASYNC110 (there is no event for this)
                await asyncio.sleep(0.05)

    print("the node has stopped, and a new one starts")
    async with new_node(folder) as node:
        for item, run_id in run_ids.items():
            order = RunHandle(node.ref(Order, item).place, run_id)
            if PRICES[item] <= BUDGET:
                await order.approve("budget", by="ann")
            else:
                await order.deny("budget", by="ann")
            print(f"{item}: {await order.result()}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        run(main(temporary))
