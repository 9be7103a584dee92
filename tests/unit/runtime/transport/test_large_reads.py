"""Without TLS, large messages arrive intact through a reusable buffer, and small ones still follow."""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable

import pytest
import uvloop

from ringcast import Actor, Node, Seeds
from ringcast.runtime.transport import large_reads
from ringcast.runtime.transport.large_messages import JOINED, REST, LargeOutgoing
from ringcast.runtime.transport.large_reads import BUFFER_BYTES, SPARE, LargeReads

PARTS = 900_000
"""Size of one part. A message with several does not fit into a read buffer."""


class Mirror(Actor):
    async def show(self, *what: bytes) -> list[bytes]:
        return list(what)

    async def size(self, what: bytes) -> int:
        return len(what)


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


async def test_the_large_buffer_exists_only_while_a_large_message_arrives(monkeypatch: pytest.MonkeyPatch) -> None:
    handed: list[object] = []
    hand_over = LargeReads._hand_over

    def noted(self: LargeReads, protocol: asyncio.BaseProtocol) -> None:
        handed.append(type(protocol).__name__)
        assert self._buffer is None
        hand_over(self, protocol)

    monkeypatch.setattr(LargeReads, "_hand_over", noted)
    async with (
        Node(cluster="basins", discovery=[], tls=False) as host,
        Node(cluster="basins", discovery=[Seeds([host.address])], hosts=[], tls=False) as node,
    ):
        mirror = node.ref(Mirror, "m")
        assert await mirror.size(b"x" * JOINED) == JOINED
        assert await mirror.size(b"x" * JOINED) == JOINED
        assert handed == ["LargeReads"], "the next large message finds it in place"
        assert await mirror.size(b"x") == 1
        assert handed == ["LargeReads", "Connection"]
    assert 0 < len(large_reads._spare) <= SPARE
    assert all(len(buffer) == BUFFER_BYTES for buffer in large_reads._spare)


def test_a_piece_spans_buffers_and_absorbs_a_small_remainder() -> None:
    parts = [memoryview(b"a" * 10), memoryview(b"b" * 10_000), memoryview(b"c" * 10_000)]
    size = sum(map(len, parts))
    leaving = LargeOutgoing(1, deque(parts), size, False, False, b"", lambda: None, None, size)
    assert b"".join(leaving.cut(5_010)) == b"a" * 10 + b"b" * 5_000
    assert leaving.left == 15_000
    assert b"".join(leaving.cut(15_000 - REST)) == b"b" * 5_000 + b"c" * 10_000
    assert leaving.left == 0
