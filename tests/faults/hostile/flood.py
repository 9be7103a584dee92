"""Measure what a client that floods a cluster with valid calls leaves for everybody else.

Two members each run in a process: the owner hosts the actors, and the relay only takes clients. The flooding client, in
a third process, sends asks of one of the `SIZES` as fast as they are answered, in one of the `WAYS`.
Meanwhile a client with another credential asks the same actor through the relay, and the owner asks it too.

The owner's share is its event loop's CPU time over the time by the clock. That includes the honest calls, the handlers
and the sockets, so the promise leaves `OTHER_WORK` above the half that the flood may take.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
import tempfile
import time
from collections.abc import Generator
from dataclasses import dataclass
from pathlib import Path

from benchmarks.harness.child import Child, ready
from ringcast import Actor, Client, Node, Seeds, run
from ringcast.security.credential import issue
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from tests.faults.chaos.figures import Figure

MODULE = "tests.faults.hostile.flood"
CLUSTER = "flooding-client"
SECONDS = 4.0
OTHER_WORK = 0.1
LONGEST_ASK = 2.0
"""Seconds that an honest ask may take. After a stall of that length, the owner would also lose its lease."""
SIZES = {"calls of 300 records": 300, "the largest calls": 14_000}
"""The largest come last, because the owner still reads some of a flood's calls after its end."""
CALLERS = 64
"""The flood's concurrent asks on each connection."""
WAYS = {"at the owner": ("owner",), "through a member": ("relay",), "at both": ("owner", "relay")}


@dataclass
class Line:
    product: str
    count: int


class Basket(Actor, name="flood.Basket", expose=True):
    saves = 0

    async def save(self, lines: list[Line]) -> None:
        self.saves += 1

    async def look(self) -> tuple[int, float, str]:
        """Return the number of saves, the event loop's CPU time, and what changes if the node loses its lease."""
        return self.saves, time.thread_time(), f"{id(self)} {own_node[0].view}"


class Watch(Actor, name="flood.Watch", expose=True):
    async def ask(self, basket: Basket) -> None:
        await basket.look()


own_node: list[Node] = []


async def _member(folder: Path, seed: str | None) -> None:
    if seed is None:
        node = Node(cluster=CLUSTER, secret=folder / "secret", discovery=[], listen="127.0.0.1:0")
    else:
        node = Node(
            cluster=CLUSTER,
            secret=folder / "secret",
            discovery=[Seeds([seed])],
            listen="127.0.0.1:0",
            bootstrap="join",
            hosts=[],
        )
    async with node:
        own_node.append(node)
        ready(node.address)
        await asyncio.Event().wait()


async def _flood(folder: Path, size: int, addresses: list[str]) -> None:
    lines = [Line(f"product {n}", n) for n in range(size)]

    async def keep_asking(basket: Basket) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                await basket.save(lines)

    async with contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(Client([one], credential=folder / "flood")) for one in addresses]
        ready("connected")
        await asyncio.gather(*(keep_asking(client.ref(Basket, 1)) for client in clients for _ in range(CALLERS)))


@contextlib.contextmanager
def _credentials() -> Generator[Path]:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        secret = Secret((new_key(time.time()),))
        write_private(folder / "secret", secret.render())
        for client in ("flood", "honest"):
            credential = issue(secret, CLUSTER, "client", client, now=time.time(), ttl=3600.0)
            write_private(folder / client, credential.render())
        yield folder


async def _measured(honest: Client, what: str) -> Figure:
    """Wait until the flood has begun, and then ask beside it."""
    basket = honest.ref(Basket, 1)
    saves_at_rest, _, state = await basket.look()
    saves_before, cpu_before, _ = await basket.look()
    while saves_before < saves_at_rest + 2:
        await asyncio.sleep(0.05)
        saves_before, cpu_before, _ = await basket.look()

    began = time.monotonic()
    longest = 0.0
    while (asked := time.monotonic()) < began + SECONDS:
        await honest.ref(Watch, 1).ask(basket)
        longest = max(longest, time.monotonic() - asked)
        await asyncio.sleep(0.05)
    saves, cpu, state_after = await basket.look()

    share = (cpu - cpu_before) / (time.monotonic() - began)
    lease = "kept" if state == state_after else "LOST"
    return Figure(
        f"a flood of {what}: the owner's loop, others' longest ask, lease",
        f"{share:.0%}, {longest:.2f} s, {lease} ({saves - saves_before:,} calls)",
        f"<= {0.5 + OTHER_WORK:.0%}, {LONGEST_ASK:.0f} s, kept",
        share <= 0.5 + OTHER_WORK and longest <= LONGEST_ASK and state == state_after and saves > saves_before,
    )


async def flood(sizes: tuple[str, ...] = tuple(SIZES), ways: tuple[str, ...] = tuple(WAYS)) -> list[Figure]:
    """Return a figure for each size and way."""
    figures: list[Figure] = []
    with (
        _credentials() as folder,
        Child(MODULE, "member", str(folder)) as owner,
        Child(MODULE, "member", str(folder), owner.address) as relay,
    ):
        addresses = {"owner": owner.address, "relay": relay.address}
        async with Client([relay.address], credential=folder / "honest") as honest:
            for size in sizes:
                for way in ways:
                    with Child(MODULE, "flood", str(folder), str(SIZES[size]), *(addresses[one] for one in WAYS[way])):
                        async with asyncio.timeout(60):
                            figures.append(await _measured(honest, f"{size} {way}"))
    return figures


if __name__ == "__main__":
    os.environ.setdefault("RINGCAST_LOG", "critical")
    match sys.argv[2:]:
        case ["member", folder_name, *seeds]:
            run(_member(Path(folder_name), seeds[0] if seeds else None))
        case ["flood", folder_name, records, *nodes]:
            run(_flood(Path(folder_name), int(records), nodes))
        case _:
            sys.exit("run `python -m tests.faults.hostile flood`")
