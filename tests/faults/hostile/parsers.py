"""Feed corrupted input to every parser that runs before authentication.

``python -m tests.faults.hostile.parsers 10000000`` feeds that many inputs in this process, without sockets: encrypted
datagrams, preambles, TLS handshakes on each channel, and the frames that follow a handshake. Inputs are random or
mutated from valid ones. The check fails on an uncaught error, an accepted input, leaked memory, or a large allocation
for a declared length.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import ssl
import struct
import sys
import time
import tracemalloc
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.messages.codec import MembershipCodec
from ringcast.discovery.messages.membership import Ack, MembershipPacket
from ringcast.discovery.transport.frames import Frames, framed
from ringcast.discovery.transport.link import FIRST_FRAME_BYTES_MAX
from ringcast.discovery.transport.preamble import channel_of, preamble
from ringcast.discovery.transport.seal import START_RANDOM_BYTES, Seal, Unopened, start_of
from ringcast.security.channels import ALPN, LINKS
from ringcast.security.secret import Secret, new_key
from ringcast.security.trust import Trust
from ringcast.security.tunnel import Tunnel
from tests.faults.hostile.gossip import Memory, damage

__all__ = ["Figures", "before_authentication"]

TRACED = 20_000
"""Inputs that are fed once more with every allocation traced, which takes ten times as long."""


@dataclass(frozen=True, slots=True)
class Figures:
    """The results of feeding corrupted inputs.

    Attributes:
        inputs: The number of inputs.
        taken: The number of accepted inputs.
        crashes: The texts of errors that escaped a decoder; must be empty.
        grown_mib: Growth of this process's peak memory.
        largest_kib: The largest allocation for one input, beyond the input's own size.
        seconds: The duration of the run.
    """

    inputs: int
    taken: int
    crashes: tuple[str, ...]
    grown_mib: float
    largest_kib: float
    seconds: float


class Wire(asyncio.Transport):
    """A fake transport that accepts all writes and can be closed."""

    def __init__(self) -> None:
        super().__init__()
        self.is_gone = False

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        pass

    def write_eof(self) -> None:
        pass

    def can_write_eof(self) -> bool:
        return True

    def abort(self) -> None:
        self.is_gone = True

    def close(self) -> None:
        self.is_gone = True

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default


class Inside(asyncio.Protocol):
    """The protocol behind TLS, which no input may reach."""

    def __init__(self) -> None:
        self.was_reached = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.was_reached = True

    def data_received(self, data: bytes) -> None:
        self.was_reached = True


class Decoders:
    """The decoders, each with a valid sample. Each method feeds one input, and returns whether it was accepted."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        keys = new_key(time.time()), new_key(0)
        secret = Secret(keys).render().encode()
        self.trust = Trust.found(secret, "hostile", node_id="victim")
        now = time.time_ns() // 1_000_000
        sender = Seal(self.trust.gossip_keys, start_of(now, rng.randbytes(START_RANDOM_BYTES)))
        self.seal = Seal(self.trust.gossip_keys, start_of(now, rng.randbytes(START_RANDOM_BYTES)))
        words = MembershipCodec("hostile").encode(MembershipPacket(MemberClaim("peer", "127.0.0.1:7400", now), Ack(1)))
        self.datagrams = [sender.seal(words, "victim", 1) for _ in range(64)]
        self.hello = _first_flight(self.trust.dialling(LINKS))
        self.frame = framed(words)

    def datagram(self) -> bool:
        wrong = damage(self.rng, self.rng.choice(self.datagrams))
        return wrong not in self.datagrams and not isinstance(self.seal.open(wrong, "victim", 1), Unopened)

    def preamble(self) -> bool:
        right = preamble(self.rng.choice(list(ALPN)))
        wrong = damage(self.rng, right)[:8]
        return wrong[:5] != right[:5] and channel_of(wrong) is not None

    def handshake(self) -> bool:
        inside, wire = Inside(), Wire()
        context = self.trust.serving(self.rng.choice(list(ALPN)))
        assert context is not None
        tunnel = Tunnel(context, inside, is_server=True)
        tunnel.connection_made(wire)
        wrong = damage(self.rng, self.hello)
        cut = self.rng.randrange(len(wrong) + 1)
        tunnel.data_received(wrong[:cut])
        tunnel.data_received(wrong[cut:])
        tunnel.connection_lost(None)
        return inside.was_reached

    def frames(self) -> bool:
        """Feed a link's frame parser, which unauthenticated peers reach on the loopback without TLS."""
        frames = Frames(FIRST_FRAME_BYTES_MAX)
        data = self.frame if self.rng.random() < 0.5 else struct.pack(">I", self.rng.randrange(1 << 32)) + self.frame
        frames.add(damage(self.rng, data))
        try:
            while frames.take() is not None:
                pass
        except ValueError:
            pass
        return False


def _first_flight(context: ssl.SSLContext | None) -> bytes:
    assert context is not None
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    end = context.wrap_bio(incoming, outgoing)
    with contextlib.suppress(ssl.SSLWantReadError):
        end.do_handshake()
    return outgoing.read()


async def before_authentication(count: int, seed: int = 0) -> Figures:
    """Feed `count` inputs made from `seed`; see the module."""
    rng = random.Random(seed)
    decoders = Decoders(rng)
    # Most inputs are datagrams, because a handshake costs a hundred times as much.
    mixture: tuple[Callable[[], bool], ...] = (
        *[decoders.datagram] * 12,
        *[decoders.preamble] * 3,
        *[decoders.frames] * 3,
        *[decoders.handshake] * 2,
    )
    for decoder in mixture:  # warm-up, for one-time allocations
        decoder()
    memory, began = Memory(), time.monotonic()
    crashes: dict[str, None] = {}
    taken = 0

    def feed(decoder: Callable[[], bool]) -> None:
        nonlocal taken
        try:
            taken += decoder()
        except Exception as error:
            crashes[f"{decoder.__name__}: {error!r}"] = None

    for number in range(count):
        feed(rng.choice(mixture))
        if number % 1000 == 0:
            await asyncio.sleep(0)  # the tunnels' timers
    grown = memory.grown_mib()
    largest = 0
    tracemalloc.start()
    for _ in range(min(count, TRACED)):
        decoder = rng.choice(mixture)
        tracemalloc.reset_peak()
        before = tracemalloc.get_traced_memory()[0]
        feed(decoder)
        largest = max(largest, tracemalloc.get_traced_memory()[1] - before)
    tracemalloc.stop()
    return Figures(count, taken, tuple(crashes), grown, largest / 1024, time.monotonic() - began)


if __name__ == "__main__":
    print(asyncio.run(before_authentication(int(sys.argv[1]) if len(sys.argv) > 1 else 100_000)))
