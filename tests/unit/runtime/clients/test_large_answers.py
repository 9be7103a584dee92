"""An answer that is too large for a client is refused with the right option, and its memory is freed at once."""

import gc
import tracemalloc
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ringcast import Actor, NodeConfig
from ringcast.errors import RingcastError
from tests.unit.runtime.outside import outside

SIZE = 1 << 20


class Exporter(Actor, expose=True):
    async def whole(self, size: int) -> bytes:
        return bytes(size)

    async def parts(self, size: int) -> AsyncIterator[bytes]:
        yield bytes(size)


@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.parametrize("is_stream", [False, True])
async def test_a_refused_answer_is_freed_without_a_collection(tmp_path: Path, remote: bool, is_stream: bool) -> None:
    config = NodeConfig(client_max_message_bytes=SIZE // 2)
    async with outside(tmp_path, remote=remote, config=config) as out, out.client() as client:
        exporter = client.ref(Exporter, 1)
        await exporter.whole(1)
        gc.disable()
        tracemalloc.start()
        try:
            for _ in range(8):
                with pytest.raises(RingcastError, match="client_max_message_bytes"):
                    await (anext(aiter(exporter.parts(SIZE))) if is_stream else exporter.whole(SIZE))
            await exporter.whole(1)
            kept, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
            gc.enable()
        assert kept < 4 * SIZE
