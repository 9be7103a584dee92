"""Measure the effect of half-open connections and unfinished handshakes on members.

``python -m tests.faults.hostile.membership`` prints the figures; `storms` returns them.

One node asks an actor in another process at a steady rate. Quiet periods alternate with attacks on that node's port by
a third process. The attacker holds connections that stall at each stage of the handshake, and reopens closed ones. It
also starts handshakes, half with random bytes and half with a real hello. It runs at the lowest priority, because a
real attacker would have its own CPU.

With network namespaces (root, ``ip``), the processes are hosts of a small LAN and the attacker has `ADDRESSES`
addresses. Otherwise they use the loopback, from which a node accepts ten times as many connections.

The figures are the latency of asks, the lag of the membership loop, and the number of suspicions.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
import socket
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from rich.console import Console
from rich.table import Table

from benchmarks.harness.child import ready
from ringcast import Actor, Node, Seeds, run
from ringcast.discovery.transport.address import split_address
from ringcast.discovery.transport.preamble import preamble
from ringcast.security.channels import ALPN, LINKS, MEMBERSHIP
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from tests.namespaces import Host, lan, why_not

__all__ = ["Load", "StormFigures", "storms"]

ADDRESSES = 8
"""The number of the attacker's addresses on a LAN."""

ASKS_PER_SECOND = 200
STRANGERS = 20
"""An attack goes on until the node has closed more than this many of its connections."""
LAG_INTERVAL = 0.005
MODULE = "tests.faults.hostile.membership"


@dataclass(frozen=True, slots=True)
class Load:
    """The measurements of the quiet or the attacked periods. Times are in seconds.

    Attributes:
        asks: The number of answered asks.
        p50: Their median latency.
        p99: Their p99 latency.
        lag_p99: The p99 lag of the asked node's membership loop.
        lag_max: That loop's largest lag.
    """

    asks: int
    p50: float
    p99: float
    lag_p99: float
    lag_max: float


@dataclass(frozen=True, slots=True)
class StormFigures:
    """The effect of an attack on members.

    Attributes:
        idle: Measurements without the attack.
        attacked: Measurements during the attack.
        half_open: Connections that the attacker keeps open.
        handshakes: Handshakes that the attacker starts per second.
        strangers: Connections that the node closed for invalid data or silence.
        changes: View changes and suspicions at the asked node.
        addresses: The number of the attacker's addresses; 0 on the loopback.
    """

    idle: Load
    attacked: Load
    half_open: int
    handshakes: int
    strangers: int
    changes: int
    addresses: int

    @property
    def factor(self) -> float:
        """The factor by which the attack raises the p99 latency of asks."""
        return self.attacked.p99 / self.idle.p99

    @property
    def is_met(self) -> bool:
        """Whether the members stayed as they were. How much asks slow down depends on the machine."""
        return self.changes == 0


class Asked(Actor):
    """Answers asks, and reports the lag of its node's membership loop."""

    async def echo(self, number: int) -> int:
        return number

    async def lags(self) -> list[float]:
        """Return the delays since the last call: at least two, which percentiles need."""
        while len(late) < 2:  # noqa: ASYNC110 - filled by another thread
            await asyncio.sleep(LAG_INTERVAL)
        taken, late[:] = list(late), []
        return taken

    async def noticed(self) -> tuple[int, int]:
        """Return the numbers of closed unauthenticated connections and of membership changes."""
        [node] = nodes
        stats = node.stats()
        strangers = ("strangers", "handshakes_refused", "handshakes_unfinished", "links_crowded_out", "links_broken")
        seen = sum(stats.get(f"membership_{name}", 0) for name in strangers)
        changed = stats.get("membership_views_installed", 0) + stats.get("membership_members_suspect", 0)
        return int(seen), int(changed)


late: list[float] = []
nodes: list[Node] = []


# ---- the node that is asked ----------------------------------------------------------------------


async def server(host: str) -> None:
    async with Node(cluster="storms", listen=f"{host}:0", discovery=[]) as node:
        nodes.append(node)
        thread = node._membership._thread
        assert thread is not None
        membership = thread.loop

        def watch(due: float) -> None:
            now = time.monotonic()
            late.append(now - due)
            membership.call_later(LAG_INTERVAL, watch, now + LAG_INTERVAL)

        membership.call_soon_threadsafe(watch, time.monotonic())
        ready(node.address)
        await asyncio.Event().wait()


# ---- the attacker --------------------------------------------------------------------------------


def hello(channel: bytes) -> bytes:
    """Return the first bytes of a real handshake on the channel."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols([ALPN[channel]])
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()


def beginnings() -> list[bytes]:
    """Return the first bytes of each kind of half-open connection."""
    kinds = [b"", preamble(MEMBERSHIP)[:5]]
    for channel in (MEMBERSHIP, LINKS):
        whole = hello(channel)
        kinds += [preamble(channel) + said for said in (b"", whole[: len(whole) // 2], whole)]
    return kinds


async def attack(address: str, half_open: int, handshakes: int, sources: Sequence[str]) -> None:
    """Run the attack until this process is ended."""
    where, rng, loop = split_address(address), random.Random(0), asyncio.get_running_loop()
    kinds = beginnings()
    hellos = {channel: hello(channel) for channel in (MEMBERSHIP, LINKS)}

    async def dial(said: bytes) -> socket.socket:
        connection = socket.socket()
        try:
            connection.setblocking(False)
            connection.bind((rng.choice(sources), 0))
            await loop.sock_connect(connection, where)
            await loop.sock_sendall(connection, said)
        except BaseException:
            connection.close()
            raise
        return connection

    async def hold(number: int) -> None:
        await asyncio.sleep(rng.random())
        while True:
            with contextlib.suppress(OSError), await dial(kinds[number % len(kinds)]) as connection:
                while await loop.sock_recv(connection, 4096):
                    pass
            await asyncio.sleep(rng.uniform(0.5, 1.5))

    async def shake() -> None:
        channel = rng.choice((MEMBERSHIP, LINKS))
        said = hellos[channel] if rng.random() < 0.5 else b"\x16\x03\x01\x01\x00" + rng.randbytes(256)
        with contextlib.suppress(OSError, TimeoutError), await dial(preamble(channel) + said) as connection:
            async with asyncio.timeout(1):
                await loop.sock_recv(connection, 4096)

    async with asyncio.TaskGroup() as group:
        for number in range(half_open):
            group.create_task(hold(number))
        await asyncio.sleep(1.5)
        print(flush=True)
        began = loop.time()
        for count in range(sys.maxsize if handshakes else 0):
            group.create_task(shake())
            await asyncio.sleep(max(0.0, began + count / handshakes - loop.time()))


@contextlib.asynccontextmanager
async def attacking(command: Sequence[str]) -> AsyncIterator[None]:
    process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
    try:
        assert process.stdout is not None
        await process.stdout.readline()  # the attacker has opened its connections
        yield
    finally:
        process.kill()
        await process.communicate()


# ---- the node that asks --------------------------------------------------------------------------


async def asking(asked: Asked, seconds: float, into: list[float]) -> None:
    """Ask at a steady rate without waiting for replies."""
    loop = asyncio.get_running_loop()

    async def one(number: int) -> None:
        began = time.perf_counter()
        await asked.echo(number)
        into.append(time.perf_counter() - began)

    async with asyncio.TaskGroup() as group:
        began = loop.time()
        for number in range(int(seconds * ASKS_PER_SECOND)):
            await asyncio.sleep(max(0.0, began + number / ASKS_PER_SECOND - loop.time()))
            group.create_task(one(number))


def load(asks: list[float], lags: list[float]) -> Load:
    percentiles = statistics.quantiles(asks, n=100)
    return Load(len(asks), percentiles[49], percentiles[98], statistics.quantiles(lags, n=100)[98], max(lags))


async def measured(address: str, host: str, seconds: float, rounds: int, attacker: Sequence[str]) -> dict[str, object]:
    """Ask in alternating periods without and with the command `attacker` running."""
    asks: dict[bool, list[float]] = {False: [], True: []}
    lags: dict[bool, list[float]] = {False: [], True: []}
    async with Node(
        cluster="storms", listen=f"{host}:0", discovery=[Seeds([address])], bootstrap="join", hosts=[]
    ) as node:
        asked = node.ref(Asked, "one")
        await asking(asked, 1.0, [])
        before = await asked.noticed()
        for _ in range(rounds):
            for attacked in (False, True):
                async with attacking(attacker) if attacked else contextlib.nullcontext():
                    await asyncio.sleep(1.0)  # lets the attacker's connections close
                    await asked.lags()
                    await asking(asked, seconds, asks[attacked])
                    lags[attacked] += await asked.lags()
                    async with asyncio.timeout(60):
                        while attacked and (await asked.noticed())[0] - before[0] <= STRANGERS:  # noqa: ASYNC110
                            await asyncio.sleep(0.1)
        strangers, changes = (now - then for now, then in zip(await asked.noticed(), before, strict=True))
    idle, under_attack = (load(asks[attacked], lags[attacked]) for attacked in (False, True))
    return {"idle": asdict(idle), "attacked": asdict(under_attack), "strangers": strangers, "changes": changes}


# ---- the three together ----------------------------------------------------------------------------


def role(host: Host | None, *words: str) -> list[str]:
    """Return the command that runs one role, on a host or locally."""
    command = [sys.executable, "-m", MODULE, *words]
    return command if host is None else host.command(*command)


@contextlib.contextmanager
def hosts() -> Iterator[tuple[Host | None, Host | None, Host | None]]:
    """Provide hosts for the callee, the caller and the attacker, or none without network namespaces."""
    if why_not() is not None:
        yield None, None, None
        return
    with lan(3) as (asked, asking, attacker):
        for number in range(ADDRESSES):
            added = attacker.command("ip", "address", "add", f"10.77.0.{100 + number}/24", "dev", "eth0")
            subprocess.run(added, check=True)
        yield asked, asking, attacker


async def storms(
    *, seconds: float = 5.0, rounds: int = 3, half_open: int = 500, handshakes: int = 200, nice: int = 19
) -> StormFigures:
    """Measure; takes a little more than twice `seconds` times `rounds`. `nice` is the attacker's niceness."""
    with tempfile.TemporaryDirectory() as folder, hosts() as (asked, asker, attacker):
        path = Path(folder) / "secret"
        write_private(path, Secret((new_key(time.time()),)).render())
        environment = {**os.environ, "RINGCAST_SECRET_FILE": str(path)}
        here, there = ("127.0.0.1" if host is None else host.address for host in (asked, asker))
        sources = ["127.0.0.1"] if attacker is None else [f"10.77.0.{100 + number}" for number in range(ADDRESSES)]
        server = await asyncio.create_subprocess_exec(
            *role(asked, "server", here), stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
        )
        try:
            assert server.stdout is not None
            address = (await server.stdout.readline()).decode().strip()
            attack = role(attacker, "attack", address, str(half_open), str(handshakes), *sources)
            words = ("ask", address, there, str(seconds), str(rounds), "nice", "-n", str(nice), *attack)
            asking = await asyncio.create_subprocess_exec(*role(asker, *words), stdout=subprocess.PIPE, env=environment)
            found, _ = await asking.communicate()
        finally:
            assert server.stdin is not None
            server.stdin.close()
            await server.wait()
    figures = json.loads(found.splitlines()[-1])
    return StormFigures(
        Load(**figures["idle"]),
        Load(**figures["attacked"]),
        half_open,
        handshakes,
        figures["strangers"],
        figures["changes"],
        0 if attacker is None else ADDRESSES,
    )


def main() -> None:
    figures = run(storms())
    where = f"from {figures.addresses} addresses of a LAN" if figures.addresses else "on the loopback"
    table = Table(title=f"{figures.half_open} half-open connections, {figures.handshakes} handshakes a second, {where}")
    for column in ("", "asks", "p50 ms", "p99 ms", "membership's lag p99 ms", "at most ms"):
        table.add_column(column)
    for name, each in (("idle", figures.idle), ("attacked", figures.attacked)):
        times = (each.p50, each.p99, each.lag_p99, each.lag_max)
        table.add_row(name, str(each.asks), *(f"{value * 1e3:.2f}" for value in times))
    console = Console()
    console.print(table)
    console.print(
        f"p99 {figures.factor:.2f} times as long; strangers closed: {figures.strangers}; "
        f"views and suspicions: {figures.changes}"
    )
    sys.exit(not figures.is_met)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["server", host]:
            run(server(host))
        case ["attack", address, half_open, handshakes, *sources]:
            with contextlib.suppress(BaseExceptionGroup):
                run(attack(address, int(half_open), int(handshakes), sources))
        case ["ask", address, host, seconds, rounds, *attacker]:
            print(json.dumps(run(measured(address, host, float(seconds), int(rounds), attacker))))
        case _:
            main()
