"""A list of 1,000 records with four fields: through the codec alone, and to an actor in another process and back.

msgspec encodes and decodes the same list as msgpack, with the type known in advance.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from statistics import median
from types import GenericAlias
from typing import Any, NamedTuple

import msgspec

from benchmarks.child import Child, ready
from benchmarks.comparison import Comparison, medians
from ringcast import Actor, Node, Seeds, named, run
from ringcast.runtime.codec.codec import Codec

CLUSTER = "speed-records"
RECORDS = 1000


@named("records:Line")
@dataclass
class Line:
    id: int
    product: str
    price: float
    is_paid: bool


@named("records:SlottedLine")
@dataclass(frozen=True, slots=True)
class SlottedLine:
    id: int
    product: str
    price: float
    is_paid: bool


@named("records:TupleLine")
class TupleLine(NamedTuple):
    id: int
    product: str
    price: float
    is_paid: bool


class Mirror(Actor, name="records:Mirror"):
    async def echo(self, lines: list[Any]) -> list[Any]:
        return lines


def timer(work: Callable[[], object], times: int) -> Callable[[], float]:
    def microseconds() -> float:
        began = time.thread_time()
        for _ in range(times):
            work()
        return (time.thread_time() - began) / times / RECORDS * 1e6

    return microseconds


async def compare(mirror: Mirror, codec: Codec, title: str, cls: Any, rounds: int, times: int) -> list[Comparison]:
    lines = [cls(number, f"product {number}", number * 0.25, number % 2 == 0) for number in range(RECORDS)]
    encoder = msgspec.msgpack.Encoder()
    decoder: Any = msgspec.msgpack.Decoder(GenericAlias(list, cls))
    assert await mirror.echo(lines) == lines
    ours, theirs = medians(
        rounds,
        timer(lambda: codec.unpack_parts(*codec.pack_compact([lines])), times),
        timer(lambda: decoder.decode(encoder.encode(lines)), times),
    )
    asks: list[float] = []
    for _ in range(rounds * times):
        began = time.perf_counter()
        await mirror.echo(lines)
        asks.append((time.perf_counter() - began) / RECORDS * 1e6)
    return [
        Comparison(f"{title}: packed and unpacked", "µs a record", ours, at_most=1.5),
        Comparison(f"{title}: the same", "µs a record", ours, "msgspec", theirs),
        Comparison(f"{title}: to a remote actor and back", "µs a record", median(asks), at_most=1.5),
    ]


async def compare_all(address: str, rounds: int, times: int) -> list[Comparison]:
    kinds = {"dataclasses": Line, "frozen dataclasses with slots": SlottedLine, "named tuples": TupleLine}
    async with Node(cluster=CLUSTER, discovery=[Seeds([address])], bootstrap="join", hosts=[]) as node:
        mirror, codec = node.ref(Mirror, 0), node._host.codec
        return [row for title, cls in kinds.items() for row in await compare(mirror, codec, title, cls, rounds, times)]


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    with Child(__name__) as child:
        yield from run(compare_all(child.address, rounds, max(int(100 * scale), 1)))


async def serve() -> None:
    async with Node(cluster=CLUSTER, discovery=[]) as node:
        ready(node.address)
        await asyncio.Event().wait()


if __name__ == "__main__":
    run(serve())
