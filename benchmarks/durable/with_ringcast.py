"""ringcast's side: ``with_ringcast CLUSTER DATABASE KEYS KIND local|server|node|client [ADDRESS]``.

With ``node`` and ``client`` the actors run on the server at ADDRESS, and the caller hosts nothing. Each kind of handler
is defined only where it is measured, so that a fault in one leaves the other rows alone.
"""

import asyncio
import itertools
import sys
import time
from collections.abc import Awaitable, Mapping
from functools import partial
from typing import Any, cast

from benchmarks.calls.worker import Timed, serve
from ringcast import Client, DurableActor, Node, Seeds, handler, run, start, using

from .loads import STEPS, Additions, additions, processes, step
from .rows import SENDERS


class Account(DurableActor[int], name="benchmarks.Account", expose=True, idle_after=None):
    async def add(self) -> int:
        self.state += 1
        return self.state

    @handler(read_only=True)
    async def total(self) -> int:
        return self.state


class Sender(DurableActor[int], name="benchmarks.Sender", idle_after=None):
    async def pay(self, account: Account) -> None:
        await self.context.send(account.add)


class Sending:
    """Each sender sends one message. The time runs from the senders' turns until the account has saved them all."""

    def __init__(self, senders: list[Sender], account: Account) -> None:
        self._senders, self._account = senders, account
        self._sent = 0

    async def warm_up(self) -> None:
        await self.round(0)

    async def round(self, seconds: float) -> tuple[int, float]:
        began, count = time.perf_counter(), len(self._senders)
        self._sent += count
        await asyncio.gather(*(sender.pay(self._account) for sender in self._senders))
        while await self._account.total() < self._sent:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        elapsed = time.perf_counter() - began
        await asyncio.sleep(seconds)  # the senders still delete what was delivered, which must not slow the next work
        if (total := await self._account.total()) != self._sent:
            raise RuntimeError(f"the account holds {total} after {self._sent} messages")
        return count, elapsed


def plain(caller: Node | Client, keys: int) -> Mapping[str, Timed]:
    return additions(lambda key: caller.ref(Account, key).add(), lambda key: caller.ref(Account, key).total(), keys)


def shared(caller: Node | Client, keys: int) -> Mapping[str, Timed]:
    class Sharing(Account, name="benchmarks.Sharing"):
        @handler(shares_commit=True)
        async def add(self) -> int:
            self.state += 1
            return self.state

    async def total(key: str) -> int:
        return await caller.ref(Sharing, key).total()

    def add_once(key: str) -> Awaitable[int]:
        return using(caller.ref(Sharing, key), idempotency_key=f"request-{next(requests)}").add()

    requests = itertools.count()
    senders = [caller.ref(Sender, number) for number in range(min(SENDERS, keys))]
    return {
        **additions(lambda key: caller.ref(Sharing, key).add(), total, keys),
        "idempotent": Additions(add_once, total, itertools.repeat("idempotent")),
        "sent": Sending(senders, caller.ref(Sharing, "sent")),
    }


def steps(caller: Node | Client, keys: int, *, has_handles: bool = False) -> Mapping[str, Timed]:
    class Process(DurableActor[int], name="benchmarks.Process", expose=True):
        @handler(resumable=True)
        async def run(self) -> int:
            return sum([await self.context.step(f"step {number}", step, number) for number in range(STEPS)])

    async def started(name: str) -> int:
        return await (await start(caller.ref(Process, name).run)).result()

    return processes(started if has_handles else lambda name: caller.ref(Process, name).run())


async def main(cluster: str, database: str, keys: str, kind: str, role: str, server: str = "") -> None:
    caller: Node | Client
    if role == "client":
        caller = Client(server, cluster=cluster)
    elif role == "node":
        caller = Node(cluster=cluster, discovery=[Seeds([server])], bootstrap="join", hosts=[], store=database)
    else:
        caller = Node(cluster=cluster, discovery=[], store=database)
    async with caller:
        kinds = {"plain": plain, "shared": shared, "steps": steps, "handles": partial(steps, has_handles=True)}
        loads = cast("Any", kinds[kind])(caller, int(keys))
        await serve(loads, caller.address if isinstance(caller, Node) else "")


if __name__ == "__main__":
    run(main(*sys.argv[1:]))
