"""The actors that the tests of reports look at."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

from ringcast import Actor, DurableActor, Labels, handler, props
from ringcast.runtime.reports.overview import Overview
from ringcast.runtime.reports.shapes import ClassReport, NodeReport
from ringcast.runtime.reports.why import Why
from ringcast.testing import ClusterNode


class Clerk(Actor, name="office:Clerk"):
    async def ping(self) -> int:
        return 1

    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def fail(self) -> None:
        raise ConnectionError("the mail server is down")

    async def delegate(self, keys: list[Any], how: str = "await") -> None:
        other = self.context.ref(Clerk, keys[0])
        call = other.delegate(keys[1:], how) if keys[1:] else other.work(3)
        if how == "group":
            async with asyncio.TaskGroup() as group:
                group.create_task(call)
        else:
            await (asyncio.gather(call) if how == "gather" else call)

    async def hire(self, count: int) -> None:
        for number in range(count):
            await self.context.spawn(props(Intern), name=f"intern-{number}")

    @handler(read_only=True)
    async def read(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @handler(timeout=0.5)
    async def hurry(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def dictate(self) -> AsyncIterator[int]:
        yield 1
        await asyncio.sleep(1)


class Intern(Clerk, name="office:Intern"):
    pass


class Printer(Clerk, name="office:Printer", placement=Labels(floor="2")):
    pass


@dataclass
class Balance:
    total: int = 0


class Ledger(DurableActor[Balance], name="office:Ledger"):
    async def add(self) -> None:
        self.state.total += 1


HOSTS = [__name__]


async def report(node: ClusterNode) -> NodeReport:
    return await node.run(lambda it: it._instance.reports.report())


async def overview(node: ClusterNode) -> Overview:
    return await node.run(lambda it: it._instance.reports.observer.overview())


async def why(node: ClusterNode, name: str) -> Why:
    return await node.run(lambda it: it._instance.reports.observer.why(name))


async def runs(node: ClusterNode, **query: str) -> Any:
    return await node.run(lambda it: it._instance.reports.observer.runs(query))


def of_class(found: NodeReport, name: str) -> ClassReport:
    return next(one for one in found["classes"] if one["name"].endswith(f":{name}"))
