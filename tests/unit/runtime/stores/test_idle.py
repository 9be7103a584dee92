"""What reaches a real server from an idle node."""

from __future__ import annotations

import asyncio
import time
from contextlib import closing, suppress

import pytest

from ringcast import Node
from ringcast.runtime.stores import Claim, store_at
from ringcast.runtime.stores.versions import versions_of
from tests.servers import Server
from tests.unit.runtime.durable.access.test_idle_store import Thing, waiting_readers
from tests.unit.runtime.stores.conftest import empty

pytestmark = pytest.mark.parametrize("kind", ["postgresql", "redis"])

REQUESTS_MAX = 1.5
"""Requests a second."""


async def test_the_versions_of_rows_are_read(kind: str, request: pytest.FixtureRequest) -> None:
    server: Server = request.getfixturevalue(kind)
    await empty(server.address)
    for row, version in (("claimed", 1), ("missing", 0)):
        store = store_at(server.address)
        await store.open()
        await store.claim(Claim("claimed", "one", 1, "node"))
        versions = versions_of(store)
        assert versions is not None
        assert await versions.of(row) == version
        await store.close()


@pytest.mark.slow
async def test_an_idle_node_is_nearly_silent(
    kind: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringcast.runtime.durable.poll.FIRST_PRUNE", (0.0, 0.0))  # the next is an hour later
    server: Server = request.getfixturevalue(kind)
    await empty(server.address)
    sent: list[float] = []

    async def pipe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, times: list[float]) -> None:
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(1 << 20):
                times.append(time.monotonic())
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answers, requests = await asyncio.open_connection("127.0.0.1", server.port)
        await asyncio.gather(pipe(reader, requests, sent), pipe(answers, writer, []))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as proxy:
        address = server.address.replace(str(server.port), str(proxy.sockets[0].getsockname()[1]))
        async with Node(discovery=[], hosts=[Thing.__module__], store=address) as node, waiting_readers(node, 10):
            # Each reader looks once more after its last write. The rate is measured over a time, so this sleeps.
            await asyncio.sleep(12)
            collector = (
                node._parts.durable.retention.collector
            )  # on a busy machine, it still removes the readers' empty rows
            while collector is not None and collector._is_running:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            began = time.monotonic()
            await asyncio.sleep(15)
            assert sum(at > began for at in sent) / (time.monotonic() - began) <= REQUESTS_MAX
