"""Measure the effect of an authenticated but hostile client on its node.

``python -m tests.faults.hostile.client`` prints the figures; `storm` returns them.

A node process accepts the client and hosts the actors. Another member asks one actor at a steady rate, with and without
the attack. The client, in a third process, cycles through the `KINDS` of frames on `LINES` connections, at up to
`FRAMES_PER_SECOND`. It reconnects when a connection closes or stalls for `WAIT_LIMIT`, also opens and closes
`KNOCKS_PER_SECOND` connections, and never reads a reply.

A round begins with the client's first frame. It ends when the node has handled the round's share of the calls, or after
its share of `LONGEST` seconds. Data that waits in a socket does not count. The result is the median of `ROUNDS` rounds,
each with a quiet period and a new client: the growth of the node's peak memory, and the latency of the member's asks.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import msgpack

from benchmarks.harness.child import Child, ready
from ringcast import Actor, Client, Node, NodeConfig, Seeds, handler, run
from ringcast.discovery.transport.address import split_address
from ringcast.discovery.transport.preamble import preamble
from ringcast.runtime.clients.call_frame import KEY_MAX
from ringcast.runtime.codec.decoded_size import EXTENSION_VALUES
from ringcast.runtime.codec.extensions import Code
from ringcast.runtime.transport import frames as wire
from ringcast.runtime.transport.frames import framed
from ringcast.runtime.transport.peer_limits import CLIENT_BATCH
from ringcast.security.channels import CLIENTS
from ringcast.security.credential import Credential, issue
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key

__all__ = ["ClientFigures", "Plan", "storm"]

FRAMES = 1000
"""The minimum number of frames sent, and of calls that the node handles."""
FRAMES_PER_SECOND = 200
LINES = 4
"""Connections that the attacker holds at a time."""
WAIT_LIMIT = 2.0
"""Seconds for which a connection may stall before it is replaced."""
KNOCKS_PER_SECOND = 20
LONGEST = 60.0
"""Seconds that the attack takes at most, in all."""
ROUNDS = 3
ASKS_PER_SECOND = 200
MODULE = "tests.faults.hostile.client"
CLUSTER = "hostile-client"
SEALED_MAX = (16 << 20) - 512
"""A little less than the largest message that a node takes from a client."""

_packb = cast("Callable[[Any], bytes]", cast(Any, msgpack).packb)


@dataclass(frozen=True, slots=True)
class ClientFigures:
    """The cost of an authenticated client's worst frames.

    Attributes:
        sent: The number of frames sent.
        calls: The number of calls that the node handled.
        closed: How often a connection of the client ended.
        refused: Calls that the node refused by a rule.
        grown_mib: Growth of the node's peak memory.
        p99s: The p99 latency of the member's asks in seconds, without and with the attack, for each round.
    """

    sent: int
    calls: int
    closed: int
    refused: int
    grown_mib: float
    p99s: tuple[tuple[float, float], ...]

    @property
    def middle(self) -> tuple[float, float]:
        """The `p99s` of the round with the median factor."""
        return sorted(self.p99s, key=lambda p99s: p99s[1] / p99s[0])[len(self.p99s) // 2]

    @property
    def factor(self) -> float:
        """The factor by which the attack raises the p99 latency of asks."""
        idle, attacked = self.middle
        return attacked / idle


@dataclass(frozen=True, slots=True)
class Plan:
    """The size of a measurement.

    Attributes:
        rounds: Number of rounds.
        frames: Frames to send, and calls for the node to handle, in all rounds together.
        closings: Connections of the client that must end in each round.
        quiet: Seconds of each quiet period.
        longest: Seconds after which the attacks end even if the counts are not reached, in all rounds together.
        nice: Niceness of the client's process, which in reality has its own CPU. At 19, a busy machine starves it.
        share: The node's ``client_share``.
        is_client: Whether the honest caller is a client with a credential of its own, instead of a member.
        is_control: Whether the attack goes to a second node instead, which shows what sharing the machine costs.
    """

    rounds: int = ROUNDS
    frames: int = FRAMES
    closings: int = 0
    quiet: float = 5.0
    longest: float = LONGEST
    nice: int = 19
    share: float = NodeConfig().client_share
    is_client: bool = False
    is_control: bool = False


class Open(Actor, expose=True):
    """The actor that the client may call."""

    async def take(self, value: object = None) -> None: ...

    async def sit(self, value: object = None) -> None:
        await asyncio.sleep(3600)

    @handler(read_only=True)
    async def much(self, count: int) -> bytes:
        return bytes(count)


class Inside(Actor, expose=True):
    """The actor that the honest caller asks."""

    asks = 0

    async def echo(self, number: int) -> int:
        self.asks += 1
        return number

    async def dealt_with(self, is_client: bool) -> tuple[int, int, int]:
        """Return the hostile client's calls, refused calls and connections. `is_client` describes the caller."""
        [node] = nodes
        self.asks += 1
        stats = node.stats()
        calls = int(stats["client_calls"]) - is_client * self.asks
        return calls, int(stats["refused_calls"]), int(stats["clients"]) - is_client


nodes: list[Node] = []


# ---- the frames ----------------------------------------------------------------------------------

_numbers = itertools.count(1)
_OPEN = f"{MODULE}:Open"
_BYTES_APART = cast(Any, msgpack).ExtType(int(Code.APART), b"\x00")


def batch(*frames: list[Any]) -> bytes:
    """Return frames as one batch."""
    body = b"".join(map(_packb, frames))
    return wire.HEAD.pack(len(body)) + body


def call(method: str, sealed: Any, key: Any = "k", *, number: int | None = None, name: str = _OPEN) -> list[Any]:
    """Return a call."""
    number = next(_numbers) if number is None else number
    return [wire.CALL, number, name, method, key, None, 60_000, sealed, None]


def large(method: str, sealed: bytes, *, key: Any = "k", claimed: int | None = None) -> bytes:
    """Return a call in pieces. With `claimed`, the call declares more data than it has."""
    head, number = _packb(call(method, _BYTES_APART, key)), next(_numbers) & 0xFFFF
    data = [batch([wire.BULK, number, [len(head), claimed or len(sealed)]])]
    rest = head + sealed
    for start in range(0, len(rest), wire.PIECE_BYTES):
        piece = rest[start : start + wire.PIECE_BYTES]
        data += wire.PIECE_HEAD.pack(wire.PIECE_BIT | (len(piece) + 4), number), piece
    return b"".join(data)


def sealed(value: bytes) -> bytes:
    """Return arguments of one value that is packed already."""
    return b"\x92\x91" + value + b"\x80"


def nested(depth: int) -> bytes:
    return sealed(b"\x91" * depth + b"\xc0")


def array_of(element: bytes, size: int) -> bytes:
    count = size // len(element)
    return sealed(b"\xdd" + struct.pack("!I", count) + element * count)


def colliding(count: int) -> bytes:
    """Return a dict whose keys, integers, all have one hash."""
    modulus = (1 << 61) - 1
    keys = (_packb((n * modulus).to_bytes(10, "little")) for n in range(1, count + 1))
    pairs = [b"\xc7" + bytes([len(key), Code.BIG_INT]) + key + b"\xc0" for key in keys]
    return b"\xdf" + struct.pack("!I", len(pairs)) + b"".join(pairs)


def tower(levels: int) -> bytes:
    """Return nested msgpack extensions."""
    data = b"\xc0"
    for _ in range(levels):
        data = b"\xc9" + struct.pack("!I", len(data)) + bytes([Code.TUPLE]) + data
    return sealed(data)


EMPTY = sealed(b"\xc0")
LIMITS = NodeConfig()
_EXTENSIONS = LIMITS.client_max_values // EXTENSION_VALUES
_TUPLE = b"\xd4" + bytes([Code.TUPLE]) + b"\x90"
_COLLIDING = colliding(LIMITS.client_max_hashed)

KINDS: dict[str, Callable[[], bytes]] = {
    "a call of a new key": lambda: batch(call("take", EMPTY, next(_numbers))),
    "a call that never ends": lambda: batch(call("sit", EMPTY, next(_numbers))),
    "a told message": lambda: batch(call("take", EMPTY, number=0)),
    "a large message of empty dicts": lambda: large("take", array_of(b"\x80", SEALED_MAX)),
    "a large message of numbers": lambda: large("take", array_of(b"\xcf" + b"\xff" * 8, SEALED_MAX)),
    "as many dicts as are taken": lambda: large("take", array_of(b"\x80", LIMITS.client_max_values - 8)),
    "as many extensions as are taken": lambda: large("take", array_of(_TUPLE, (_EXTENSIONS - 8) * len(_TUPLE))),
    "a batch full of extensions": lambda: batch(call("take", array_of(_TUPLE, CLIENT_BATCH // 2))),
    "as many small frames as are taken": lambda: batch(*([wire.CANCEL, 1, True] for _ in range(CLIENT_BATCH // 4))),
    "a large message that waits": lambda: large("sit", sealed(b"\xc6" + struct.pack("!I", 8 << 20) + bytes(8 << 20))),
    "a large message that stops": lambda: large("take", bytes(1 << 20), claimed=SEALED_MAX),
    "lists in lists": lambda: batch(call("take", nested(15_000))),
    "extensions in extensions": lambda: batch(call("take", tower(2_500))),
    "a list that claims 4 G elements": lambda: batch(call("take", sealed(b"\xdd\xff\xff\xff\xff"))),
    "keys of one hash": lambda: batch(call("take", sealed(colliding(4_000)))),
    "as many keys of one hash as are taken": lambda: batch(call("take", array_of(_COLLIDING, 3 * len(_COLLIDING)))),
    "a pickle": lambda: batch(call("take", sealed(b"\xc7\x03" + bytes([Code.PICKLE]) + b"\xc4\x01."))),
    "a large answer, not read": lambda: batch(call("much", sealed(_packb(8 << 20)))),
    "a class that nobody has": lambda: batch(call("m", EMPTY, name=f"m:C{next(_numbers)}")),
    "a method that nobody has": lambda: batch(call(f"m{next(_numbers)}", EMPTY)),
    "a ref to a class that nobody has": lambda: batch(call("take", _ref_to_nobody())),
    "a key that is too long": lambda: batch(call("take", EMPTY, "k" * (KEY_MAX + 1))),
    "a call whose number is taken": lambda: batch(call("sit", EMPTY, number=1), call("sit", EMPTY, number=1)),
    "a negative number": lambda: batch(call("take", EMPTY, number=-5)),
    "a definition": lambda: batch([wire.DEFINE, 1, "m:D", "m", False, b"\x80"]),
    "an RPC method of nodes": lambda: batch([wire.SYSTEM, 1, "stop", _OPEN, "k"]),
    "a request of nodes": lambda: batch([wire.REQUEST, 1, 1, "k", 1000, 0]),
    "an answer to nothing": lambda: batch([wire.REPLY, 1, b"\xc0"]),
    "a move": lambda: batch([wire.MOVED, 1, "node", 1]),
    "a grant": lambda: batch([wire.GRANT, _OPEN, "k", None, 1 << 30]),
    "a cancel of nothing": lambda: batch([wire.CANCEL, next(_numbers), True]),
    "a pull of very much": lambda: batch([wire.PULL, 1, 1 << 62]),
    "pieces taken that were not sent": lambda: batch([wire.ACK, 1 << 40]),
    "a piece of nothing": lambda: wire.PIECE_HEAD.pack(wire.PIECE_BIT | 104, 77) + bytes(100),
    "a large message of no size": lambda: batch([wire.BULK, next(_numbers), [0]]),
    "a large message with arrays, as only members send": lambda: batch([wire.BULK, next(_numbers), [9, 1 << 21], [1]]),
    "a batch that is too large": lambda: wire.HEAD.pack(wire.MAX_BATCH) + bytes(1000),
    "no frame": lambda: wire.HEAD.pack(5000) + os.urandom(5000),
}
"""Factories of worst-case frames by name. Each includes any frames needed before or after."""


def _ref_to_nobody() -> bytes:
    parts = _packb([f"nobody:R{next(_numbers)}", "k", None])
    return sealed(b"\xc7" + bytes([len(parts), Code.REF]) + parts)


# ---- the node ------------------------------------------------------------------------------------


async def server(share: float) -> None:
    async with Node(cluster=CLUSTER, discovery=[], config=NodeConfig(client_share=share)) as node:
        nodes.append(node)
        ready(f"{node.address} {os.getpid()}")
        await asyncio.Event().wait()


# ---- the attacker --------------------------------------------------------------------------------


async def attack(address: str, credential: Path) -> None:
    """Send frames for ever; print a line for each that was sent, and for each connection that has ended."""
    context = Credential.read(credential).dialling()
    loop = asyncio.get_running_loop()
    due: asyncio.Queue[bytes] = asyncio.Queue(LINES)

    async def dialled(sock: socket.socket) -> asyncio.StreamWriter:
        sock.setblocking(False)
        await loop.sock_connect(sock, split_address(address))
        await loop.sock_sendall(sock, preamble(CLIENTS))
        _, writer = await asyncio.open_connection(sock=sock, ssl=context, server_hostname="", limit=1 << 12)
        return writer

    async def line() -> None:
        with socket.socket() as sock:
            writer = await dialled(sock)
            hello = {"protocol": list(wire.PROTOCOL), "cluster": CLUSTER, "max_message": 1 << 30, "in_flight": 1 << 30}
            writer.write(framed(hello))
            try:
                while True:
                    data = await due.get()
                    if writer.transport.is_closing():
                        due.put_nowait(data)
                        return
                    writer.write(data)
                    async with asyncio.timeout(WAIT_LIMIT):
                        await writer.drain()
                    print("sent", flush=True)
            finally:
                writer.transport.abort()

    async def lines() -> None:
        while True:
            with contextlib.suppress(OSError, TimeoutError, asyncio.QueueFull):
                await line()
            print("closed", flush=True)
            await asyncio.sleep(0.01)

    async def knocks() -> None:
        while True:
            with contextlib.suppress(OSError), socket.socket() as sock:
                (await dialled(sock)).transport.abort()
            await asyncio.sleep(1 / KNOCKS_PER_SECOND)

    async def frames() -> None:
        for kind in itertools.cycle(KINDS.values()):
            await due.put(kind())
            await asyncio.sleep(1 / FRAMES_PER_SECOND)

    await asyncio.gather(*(lines() for _ in range(LINES)), knocks(), frames())


class _Attack:
    """The attacker's process, which logs its progress to a file."""

    def __init__(self, address: str, credential: Path, report: Path, nice: int) -> None:
        self._report = report
        with report.open("w") as file:
            command = ["nice", "-n", str(nice), sys.executable, "-m", MODULE, "attack", address, str(credential)]
            self._process = subprocess.Popen(command, stdout=file)

    @property
    def sent(self) -> int:
        """How many frames were sent."""
        if self._process.poll() is not None:
            raise RuntimeError(f"the client's process has ended with code {self._process.returncode}")
        return self._report.read_text().count("sent")

    @property
    def closed(self) -> int:
        """How many connections have ended."""
        return self._report.read_text().count("closed")

    def end(self) -> None:
        self._process.kill()
        self._process.wait()


# ---- the member ----------------------------------------------------------------------------------


async def asking(inside: Inside, seconds: float) -> list[float]:
    """Ask at a steady rate without waiting for replies, and return the latencies."""
    loop, took = asyncio.get_running_loop(), list[float]()

    async def one(number: int) -> None:
        began = time.perf_counter()
        await inside.echo(number)
        took.append(time.perf_counter() - began)

    async with asyncio.TaskGroup() as group:
        began = loop.time()
        for number in range(int(seconds * ASKS_PER_SECOND)):
            await asyncio.sleep(max(0.0, began + number / ASKS_PER_SECOND - loop.time()))
            group.create_task(one(number))
    return took


def _p99(took: list[float]) -> float:
    return statistics.quantiles(took, n=100)[98]


def _kib(pid: int, what: str) -> int:
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(f"{what}:"):
            return int(line.split()[1])
    raise RuntimeError(f"this system does not tell a process's {what}")


async def storm(plan: Plan | None = None) -> ClientFigures:
    """Start the node, and measure it with and without the attack."""
    plan = plan or Plan()
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        folder, secret = Path(name), Secret((new_key(time.time()),))
        write_private(folder / "secret", secret.render())
        for client in ("worst", "honest"):
            credential = issue(secret, CLUSTER, "client", client, now=time.time(), ttl=3600.0)
            write_private(folder / client, credential.render())
        before = os.environ.get("RINGCAST_SECRET_FILE")
        os.environ["RINGCAST_SECRET_FILE"] = str(folder / "secret")
        try:
            children = [stack.enter_context(Child(MODULE, str(plan.share))) for _ in range(1 + plan.is_control)]
        finally:
            del os.environ["RINGCAST_SECRET_FILE"]
            if before is not None:
                os.environ["RINGCAST_SECRET_FILE"] = before
        return await _measured(children[0], children[-1].address.split()[0], folder, plan)


async def _measured(child: Child, target: str, folder: Path, plan: Plan) -> ClientFigures:
    address, pid = child.address.split()
    caller = (
        Client(address, credential=folder / "honest")
        if plan.is_client
        else Node(cluster=CLUSTER, discovery=[Seeds([address])], bootstrap="join", hosts=[], secret=folder / "secret")
    )
    async with caller:
        inside, p99s, sent, closed = caller.ref(Inside, "one"), list[tuple[float, float]](), 0, 0
        await asking(inside, min(plan.quiet, 1.0))
        kib = _kib(int(pid), "VmRSS")
        _forget_peak(int(pid))
        for _ in range(plan.rounds):
            while (await inside.dealt_with(plan.is_client))[2]:
                await asking(inside, 0.5)  # what is left of the round before
            idle = await asking(inside, plan.quiet)
            attacker = _Attack(target, folder / "worst", folder / "report", plan.nice)
            try:
                attacked = await _under_attack(inside, attacker, plan)
                sent, closed = sent + attacker.sent, closed + attacker.closed
            finally:
                attacker.end()
            p99s.append((_p99(idle), _p99(attacked)))
        grown = (_kib(int(pid), "VmHWM") - kib) / 1024
        calls, refused, _ = await inside.dealt_with(plan.is_client)
        return ClientFigures(sent, calls, closed, refused, grown, tuple(p99s))


async def _under_attack(inside: Inside, attacker: _Attack, plan: Plan) -> list[float]:
    """Return the latencies of one round's asks, which cover at least half a second of the attack."""
    before, _, _ = await inside.dealt_with(plan.is_client)
    while not attacker.sent:
        await asking(inside, 0.1)
    until, took = time.monotonic() + plan.longest / plan.rounds, list[float]()
    while True:
        took += await asking(inside, 0.5)
        calls, _, _ = await inside.dealt_with(plan.is_client)
        is_enough = min(attacker.sent, calls - before) >= plan.frames / plan.rounds and attacker.closed >= plan.closings
        if is_enough or time.monotonic() >= until:
            return took


def _forget_peak(pid: int) -> None:
    Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets VmHWM


def main() -> None:
    figures = run(storm())
    for idle, attacked in figures.p99s:
        print(f"the member's p99 {idle * 1e3:.1f} -> {attacked * 1e3:.1f} ms, {attacked / idle:.2f} times")
    print(
        f"{figures.sent:,} frames sent, {figures.calls:,} calls handled, {figures.closed} connections ended, "
        f"{figures.refused:,} calls refused by a rule; {figures.grown_mib:.1f} MiB more at the peak (at most 128); "
        f"{figures.factor:.2f} times the member's p99"
    )
    sys.exit(figures.grown_mib > 128)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["server", share]:
            run(server(float(share)))
        case ["attack", address, credential]:
            run(attack(address, Path(credential)))
        case _:
            main()
