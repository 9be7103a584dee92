"""Without TLS, large messages arrive intact, and small ones still follow."""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable

import pytest
import uvloop

from ringcast import Actor, Node, Seeds
from ringcast.runtime.transport.large_messages import JOINED, REST, LargeOutgoing

PARTS = 900_000
"""Size of one part. A message with several takes many reads."""


class Mirror(Actor):
    async def show(self, *what: bytes) -> list[bytes]:
        return list(what)


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_large_messages_arrive_intact(new_loop: Callable[[], asyncio.AbstractEventLoop]) -> None:
    chance = random.Random(0)
    sizes = [(70_000,), (JOINED,), (JOINED + 1,), (3 * JOINED,), (PARTS,) * 4, (10, 100_000, 10, PARTS, 300_000)]

    async def there_and_back() -> None:
        async with (
            Node(cluster="intake", discovery=[], tls=False) as host,
            Node(cluster="intake", discovery=[Seeds([host.address])], hosts=[], tls=False) as node,
        ):
            messages = [[chance.randbytes(size) for size in each] for each in sizes]
            for message in messages:
                assert await node.ref(Mirror, "one").show(*message) == message
            shown = await asyncio.gather(
                *(node.ref(Mirror, i).show(*message) for i, message in enumerate(messages * 2)),
                *(node.ref(Mirror, "small").show(b"%d" % i) for i in range(200)),
            )
            assert shown == [*(messages * 2), *([b"%d" % i] for i in range(200))]

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(there_and_back())


def test_a_piece_spans_buffers_and_absorbs_a_small_remainder() -> None:
    parts = [memoryview(b"a" * 10), memoryview(b"b" * 10_000), memoryview(b"c" * 10_000)]
    size = sum(map(len, parts))
    leaving = LargeOutgoing(1, deque(parts), size, False, False, b"", lambda: None, None, size)
    assert b"".join(leaving.cut(5_010)) == b"a" * 10 + b"b" * 5_000
    assert leaving.left == 15_000
    assert b"".join(leaving.cut(15_000 - REST)) == b"b" * 5_000 + b"c" * 10_000
    assert leaving.left == 0
