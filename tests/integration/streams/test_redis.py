"""examples/stream_consumer and its reader, on a real Redis server."""

# pyright: reportUnknownMemberType=false

import asyncio
import contextlib
import os
import sys
import uuid
from collections.abc import AsyncGenerator, Iterator
from pathlib import Path

import pytest
from redis import BusyLoadingError, Redis

from examples.stream_consumer.redis_log import RedisLog
from tests.project.test_docs import DOCS, ROOT, blocks
from tests.servers import Server, redis_server
from tests.unit.runtime.places import eventually

pytestmark = pytest.mark.slow

LIMIT = 120


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    with redis_server() as server:
        monkeypatch.setenv("REDIS_URL", server.address)
        yield server


def write(server: Server, values: range, keep: int | None = None) -> None:
    with Redis.from_url(server.address) as client, client.pipeline() as pipeline:
        for value in values:
            pipeline.xadd("readings:0", {"key": "pump", "value": value}, maxlen=keep, approximate=False)
        pipeline.execute()


def has_loaded(server: Server) -> bool:
    """Return whether Redis has read its files. It accepts connections before that."""
    with Redis.from_url(server.address) as client, contextlib.suppress(BusyLoadingError):
        return bool(client.ping())
    return False


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["meters.py", "redis_log.py", "kafka_log.py"])
def test_the_guide_shows_the_code_of_the_example(name: str) -> None:
    """The other tests import the example, and so cover the guide too."""
    [shown] = [block.text for block in blocks(DOCS / "guides/streams.md") if block.text.startswith(f"# {name}")]
    example = (ROOT / "examples/stream_consumer" / name).read_text()
    assert shown[shown.index("\nclass ") :] == example[example.index("\nclass ") :]


@pytest.mark.smoke
async def test_the_reader_fails_once_trimming_has_passed_it_and_can_replay_the_rest(server: Server) -> None:
    write(server, range(3))
    async with contextlib.aclosing(RedisLog().read("readings:0", -1)) as batches:
        assert len(await anext(batches)) == 3
        write(server, range(3, 4), keep=2)
        assert [value for _, _, value in await anext(batches)] == [b"3"]
        write(server, range(4, 7), keep=2)
        with pytest.raises(LookupError, match="was trimmed"):
            await anext(batches)
    async with contextlib.aclosing(RedisLog().read("readings:0", -1)) as batches:
        assert [value for _, _, value in await anext(batches)] == [b"5", b"6"]


async def test_the_reader_accepts_any_entry_and_notices_a_deleted_stream(server: Server) -> None:
    with Redis.from_url(server.address) as client:
        client.xadd("readings:0", {"other": "field"}, id=f"1-{2**64 - 1}")
        async with contextlib.aclosing(RedisLog().read("readings:0", -1)) as batches:
            assert await anext(batches) == [(2**65 - 1, b"", b"")]
            client.delete("readings:0")
            with pytest.raises(LookupError, match="was trimmed"):
                await anext(batches)


async def test_the_example_outlives_a_kill_and_a_restart_of_redis(server: Server, tmp_path: Path) -> None:
    settings = {"PYTHONPATH": str(ROOT), "RINGCAST_DISCOVERY": "none", "RINGCAST_CLUSTER": uuid.uuid4().hex}
    # A queue's consumer may print a report again. A lost or repeated reading would make another report.
    reports: set[str] = set()

    @contextlib.asynccontextmanager
    async def example() -> AsyncGenerator[asyncio.subprocess.Process]:
        command = sys.executable, "-m", "examples.stream_consumer"
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(*command, cwd=tmp_path, env=os.environ | settings, stdout=pipe)
        try:
            async with asyncio.timeout(LIMIT):
                yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            rest, _ = await process.communicate()
            reports.update(rest.decode().splitlines())

    async def read_reports(process: asyncio.subprocess.Process, count: int) -> None:
        assert process.stdout is not None
        while len(reports) < count:
            line = await process.stdout.readline()
            assert line, "the example has ended"
            reports.add(line.decode().strip())

    write(server, range(1_201))
    async with example() as process:
        await read_reports(process, 1)
    async with example() as process:
        await read_reports(process, 400)
        server.kill()
        server.start()
        await eventually(lambda: has_loaded(server), LIMIT)
        write(server, range(1_201, 1_230))
        await read_reports(process, 410)
        process.terminate()
        assert await process.wait() == 0
    assert reports == {f"pump: {[start, start + 1, start + 2]}" for start in range(0, 1_230, 3)}
