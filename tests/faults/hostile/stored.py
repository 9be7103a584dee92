"""Measure the memory that a client's queries and runs make nodes hold.

An owner and a gateway run in processes of their own, each under a cap on its memory, so a node without a limit fails
and leaves the machine alone. The client uses only the public API. After each attack, the nodes must still answer.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import resource
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from benchmarks.harness.child import Child, ready
from ringcast import (
    Client,
    DurableActor,
    Node,
    NodeConfig,
    RingcastError,
    Seeds,
    handler,
    index,
    run,
    submit,
    tell,
    using,
)
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from tests.faults.chaos.figures import Figure

MODULE = "tests.faults.hostile.stored"
CLUSTER = "hostile-stored"
MIB = 1 << 20
CAP_MIB = 768
"""What a node's process may allocate beyond what it has when it is ready."""
QUERIES_MIB, RUNS_MIB = 128, 256
"""The promised growth. An actor's runs may have 64 MiB of arguments, which are held both packed and decoded."""
DOCUMENTS, LARGE = 400, 4


class Document(DurableActor[bytes], name="hostile.Document", expose=True, idle_after=0.1):
    by_size = index(len, expose=True)

    async def fill(self, size: int) -> None:
        self.state = os.urandom(size)


class Job(DurableActor[bool], name="hostile.Job", expose=True):
    @handler(resumable=True)
    async def keep(self, content: bytes = b"") -> None:
        await self.context.until(lambda: self.state, 3600, name="never")

    @handler(resumable=True)
    async def fail(self, text: str, times: int) -> None:
        await self.context.step("fail", _fail, text, times)

    async def ping(self) -> bool:
        return True


async def _fail(text: str, times: int) -> None:
    raise ValueError(text.encode().decode("unicode_escape") * times)


async def server(folder: str, seed: str | None = None) -> None:
    config = NodeConfig(task_slots=0, client_share=1.0)  # so that no rationing of time hides the memory
    node = (
        Node(
            cluster=CLUSTER, secret=Path(folder, "secret"), config=config, discovery=[], store=f"sqlite:///{folder}/db"
        )
        if seed is None
        else Node(cluster=CLUSTER, secret=Path(folder, "secret"), config=config, discovery=[Seeds([seed])], hosts=[])
    )
    async with node:
        await node.wait_for_members(1 if seed is None else 2, 30)
        cap = (int(_mib(os.getpid(), "VmData")) + CAP_MIB) * MIB
        resource.setrlimit(resource.RLIMIT_DATA, (cap, cap))
        ready(f"{node.address} {os.getpid()}")
        await asyncio.Event().wait()


def _mib(pid: int, what: str) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next((int(line.split()[1]) / 1024 for line in lines if line.startswith(f"{what}:")), float("inf"))


@dataclass(frozen=True, slots=True)
class Target:
    """A client of each node, and the nodes' processes."""

    direct: Client
    relayed: Client
    pids: list[int]

    async def suffers(self, what: str, attack: Callable[[], Awaitable[tuple[str, bool]]], most: int) -> Figure:
        """Run an attack, which returns what it saw and whether that is right, and judge the nodes' peak memory."""
        before = [_mib(pid, "VmRSS") for pid in self.pids]
        for pid in self.pids:
            Path(f"/proc/{pid}/clear_refs").write_text("5")  # noqa: ASYNC240  resets VmHWM
        try:
            seen, is_right = await attack()
        except RingcastError as error:
            seen, is_right = f"an honest call got {type(error).__name__}", False
        grown = max(_mib(pid, "VmHWM") - size for pid, size in zip(self.pids, before, strict=True))
        answers = await outcomes([self.relayed.ref(Job, "honest").ping()]) == {"answered": 1}
        text = f"{grown:.0f} MiB; {seen}{'' if answers else '; the nodes no longer answer'}"
        return Figure(what, text, f"<= {most} MiB", is_right and answers and grown <= most)


@contextlib.asynccontextmanager
async def target() -> AsyncGenerator[Target]:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        write_private(secret := Path(folder, "secret"), Secret((new_key(time.time()),)).render())
        owner = stack.enter_context(Child(MODULE, folder)).address.split()
        front = stack.enter_context(Child(MODULE, folder, owner[0])).address.split()
        direct, relayed = (Client([node[0]], cluster=CLUSTER, secret=secret, ask_timeout=60) for node in (owner, front))
        async with direct, relayed:
            yield Target(direct, relayed, [int(owner[1]), int(front[1])])


async def outcomes(calls: Iterable[Awaitable[object]]) -> Counter[str]:
    """Make calls at once, and count how they end."""

    async def outcome(call: Awaitable[object]) -> str:
        try:
            await call
        except Exception as error:
            return type(error).__name__
        return "answered"

    return Counter(await asyncio.gather(*map(outcome, calls)))


def _told(seen: Counter[str], *allowed: str) -> tuple[str, bool]:
    return ", ".join(f"{count:,} {name}" for name, count in seen.items()), seen.keys() == set(allowed)


async def queries(count: int = 600) -> list[Figure]:
    """Ask for many pages and large states at once, of the owner and through the gateway."""

    async def first(client: Client) -> None:
        async for _ in client.find(Document.by_size):
            return
        raise LookupError("the page is empty")

    async def pages(client: Client) -> tuple[str, bool]:
        return _told(await outcomes(first(client) for _ in range(count)), "answered")

    async def reads(client: Client) -> tuple[str, bool]:
        async def read(key: int) -> None:
            await client.read(client.ref(Document, key))

        return _told(await outcomes(read(-1 - n % LARGE) for n in range(count // 4)), "answered")

    async def cancels(client: Client) -> tuple[str, bool]:
        for _ in range(20):
            tasks = [asyncio.create_task(first(client)) for _ in range(count // 4)]
            await asyncio.sleep(0.02)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        return _told(await outcomes([first(client)]), "answered")

    async def bounds(client: Client) -> tuple[str, bool]:
        deep = functools.reduce(lambda inner, _: (inner,), range(5000), tuple[object, ...]())
        values = deep, (1,) * 1_000_000, "x" * (64 * MIB)
        return _told(await outcomes(client.count(Document.by_size, value) for value in values), "ValueError")

    async with target() as nodes:
        for key in range(-LARGE, DOCUMENTS):
            await nodes.direct.ref(Document, key).fill(2 * MIB if key < 0 else 100_000)
        attacks = {
            f"{count:,} pages of states of 100 KB at once": pages,
            f"{count // 4:,} reads of states of 2 MiB at once": reads,
            f"{count * 5:,} pages that are cancelled": cancels,
            "bounds that are too deep or too long": bounds,
        }
        return [
            await nodes.suffers(f"{what}{way}", functools.partial(attack, client), QUERIES_MIB)
            for what, attack in attacks.items()
            for way, client in (("", nodes.direct), (", through a gateway", nodes.relayed))
        ]


async def _texts(client: Client) -> tuple[str, bool]:
    job = using(client.ref(Job, "texts"), timeout=10)
    await tell(job.fail, "\\ud800", 1)
    await asyncio.sleep(0.5)
    return _told(await outcomes([job.fail("plain", 1)]), "ValueError")


async def _leavers(client: Client) -> tuple[str, bool]:
    job = client.ref(Job, "leavers")
    asks = [submit(job.keep) for _ in range(3000)]
    await job.ping()
    began = time.monotonic()
    for ask in reversed(asks):
        ask.cancel()
    await asyncio.gather(*asks, return_exceptions=True)
    await job.ping()
    return f"withdrawn in {time.monotonic() - began:.1f} s", True


async def _exceptions(client: Client) -> tuple[str, bool]:
    job = using(client.ref(Job, "exceptions"), timeout=30)
    for _ in range(20):
        await tell(job.fail, "x" * 20, 1_000_000)  # nobody waits, so each run is kept with its exception
        await asyncio.sleep(0.2)
    return _told(await outcomes([job.fail("plain", 1)]), "ValueError")


async def _arguments(client: Client) -> tuple[str, bool]:
    job, content = using(client.ref(Job, "arguments"), timeout=30), bytes(MIB)
    for _ in range(400):
        await tell(job.keep, content)
        await job.ping()
    accepted = 400 - client.dead_letters.total
    return f"{accepted} accepted", 0 < accepted <= 64


RUNS = {
    "a run whose error has a lone surrogate, and then another": _texts,
    "3,000 asks that wait for runs, and are cancelled": _leavers,
    "20 steps that raise 20 MB each": _exceptions,
    "400 runs of one actor with arguments of 1 MiB": _arguments,
}


async def runs() -> list[Figure]:
    """Start runs with large or ill-formed input, and for callers that leave. Runs stay, so each gets new nodes."""
    figures: list[Figure] = []
    for what, attack in RUNS.items():
        async with target() as nodes:
            figures.append(await nodes.suffers(what, functools.partial(attack, nodes.relayed), RUNS_MIB))
    return figures


if __name__ == "__main__":
    run(server(*sys.argv[2:]))
