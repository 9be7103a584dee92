"""An operator can see why a node is waiting, and can send it commands."""

from __future__ import annotations

import asyncio
import contextlib
import time
import uuid
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import Node, Seeds
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.effects import Record
from ringcast.discovery.storage.archive import Archive
from ringcast.discovery.storage.disk import Folder
from ringcast.errors import NodeStopped
from ringcast.runtime.cli.inquiry import Inquiry, NoAnswerError
from ringcast.security.material import FromSecret
from ringcast.security.secret import Secret, new_key
from ringcast.security.trust import Trust
from tests.integration.memberships import free_addresses

pytestmark = pytest.mark.slow

LIMIT = 20.0
SECRET = Secret((new_key(time.time()),)).render().encode()


@contextlib.asynccontextmanager
async def waiting(**options: Any) -> AsyncIterator[tuple[Node, Inquiry, asyncio.Task[None]]]:
    """Start a node that will wait; give it as soon as it answers, with its start under way."""
    [listen, nobody] = free_addresses(2)
    cluster = f"waiting-{uuid.uuid4().hex}"
    node = Node(cluster=cluster, listen=listen, discovery=[Seeds([nobody])], secret=SECRET, **options)
    start = asyncio.create_task(node.start())
    inquiry = Inquiry(Trust(FromSecret(SECRET, None), cluster), listen, 5.0)
    try:
        async with asyncio.timeout(LIMIT):
            while True:
                with contextlib.suppress(NoAnswerError):
                    await inquiry.first()
                    break
        yield node, inquiry, start
    finally:
        await node.leave()
        await asyncio.gather(start, return_exceptions=True)


def survivor(path: Path) -> str:
    """Make the data_dir of one of three that were a cluster; return its id."""
    archive = Archive(Folder(path))
    others = [Member(name, at, {}, 1, has_record=True) for name, at in zip("bc", free_addresses(2), strict=True)]
    me = Member(archive.node_id, "127.0.0.1:1", {}, 2, has_record=True)
    archive.save(Record(2, View("018bcfe6f32f95eb46ba0d3f6571d961", 7, (*others, me))))
    return archive.node_id


async def test_a_lone_survivor_names_the_missing_voters_and_can_be_dissolved(tmp_path: Path) -> None:
    node_id = survivor(tmp_path)
    async with waiting(data_dir=tmp_path) as (node, inquiry, start):
        status = await inquiry.first()
        assert not status["ready"]
        assert f"ringcast dissolve --node {node.address} {node_id}" in status["waits_for"]
        assert (await inquiry.members()).keys() == {"b", "c", node_id}
        assert status["view"]["number"] == 7
        assert not start.done()
        assert await inquiry.ask(node.address, "dissolve", node=node_id) == {}
        async with asyncio.timeout(LIMIT):
            await start
        status = await inquiry.first()
        assert [member["id"] for member in status["members"]] == [node_id]


async def test_a_node_that_waits_for_a_cluster_can_be_told_to_leave() -> None:
    async with waiting(bootstrap="join") as (node, inquiry, start):
        status = await inquiry.first()
        assert "bootstrap='join'" in status["waits_for"]
        assert [member["address"] for member in status["members"]] == [node.address]
        await inquiry.ask(node.address, "leave", node=node.id)
        with pytest.raises(NodeStopped, match="told to leave"):
            async with asyncio.timeout(LIMIT):
                await start
