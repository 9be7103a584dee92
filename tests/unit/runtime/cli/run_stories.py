"""A node with a failed, a blocked and a denied order, for the tests of ``ringcast runs show`` and of a run's page."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Annotated

from pydantic import BaseModel, Field, PlainSerializer, SecretStr

from ringcast import DurableActor, Node, NodeConfig, handler, start, using
from ringcast.stores import MemoryStore
from tests.unit.runtime.places import eventually, new_cluster

HOSTILE = "<img src=x>\u202eevil\x9b"
CARD = "4111111111111111"

CardNumber = Annotated[str, PlainSerializer(lambda number: f"**** {number[-4:]}")]

first_steps: list[str] = []


class Payment(BaseModel):
    cents: int
    token: SecretStr
    card: str = Field(exclude=True)
    stripe: str = Field(default=CARD, repr=False)


def saved_card() -> CardNumber:
    return CARD


def print_label(address: dict[str, str]) -> str:
    return address["zip"]


class Warehouse(DurableActor[int], name="stories.Warehouse"):
    @handler(resumable=True, keep=3600)
    async def reserve(self) -> str:
        return await self.context.step("pick", str, "shelf 4")

    async def card(self) -> list[CardNumber]:
        return [CARD]


class Sale(DurableActor[int], name="stories.Sale", idle_after=0.05):
    @handler(resumable=True)
    async def place(self, address: dict[str, str], card: CardNumber, *notes: str) -> None:
        await self.context.step("reserve", self.context.ref(Warehouse, "north").reserve)
        await self.context.step("charge", lambda: Payment(cents=950, token=SecretStr(card), card=card))
        assert await self.context.step("saved card", saved_card) == CARD
        assert await self.context.step("other card", self.context.ref(Warehouse, "north").card) == [CARD]
        await self.context.step("nested", lambda: {1: [Payment(cents=1, token=SecretStr(card), card=card)]})
        await self.context.step("label", print_label, address)

    @handler(resumable=True, keep=3600)
    async def refund(self) -> bool:
        return (await self.context.approval(HOSTILE, {"cents": 950})).approved

    @handler(resumable=True, strict=True)
    async def renew(self) -> None:
        await self.context.step(first_steps[-1], int)
        await self.context.approval("renewal", [Payment(cents=950, token=SecretStr(CARD), card=CARD)])


@contextlib.asynccontextmanager
async def node_with_stories(*, shows_values: bool) -> AsyncIterator[Node]:
    """Give a node with the runs "failed", "denied" and "blocked". The actor of the last one is idle."""
    store = MemoryStore()
    name = new_cluster()

    def new_node() -> Node:
        config = NodeConfig(task_slots=0, drain_timeout=0.5, dashboard_values=shows_values)
        return Node(cluster=name, discovery=[], hosts=[__name__], store=store, http="127.0.0.1:0", config=config)

    def sale(node: Node, id: str) -> Sale:
        return using(node.ref(Sale, id), idempotency_key=id)

    first_steps[:] = ["quote"]
    async with new_node() as node:
        with contextlib.suppress(KeyError):
            await (await start(sale(node, "failed").place, {"city": HOSTILE}, CARD, "long " * 10_000)).result()
        denied = await start(sale(node, "denied").refund)
        blocked = await start(sale(node, "blocked").renew)
        while not (await denied.approvals() and await blocked.approvals()):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await denied.deny(HOSTILE, "too late", by="ann")
        await denied.result()

    first_steps.append("estimate")
    async with new_node() as node:
        await start(sale(node, "blocked").renew)
        cells = node._instance.parts.host.classes.named("stories.Sale").cells
        await eventually(lambda: node.stats()["messages_put_aside"] > 0 and "blocked" not in cells, 60)
        yield node
