"""Calls of a new release's handlers reach an actor that lingers for a step on a node of the old release.

Simulated nodes share their modules, so the new names are hidden from the old node. test_production.py has two real
releases.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from ringcast import CodecError, DurableActor, NotAllowed, handler, start
from ringcast.discovery.partitions.versions import describe
from ringcast.runtime.activation.placement import hosted_classes
from ringcast.runtime.activation.placement.hosted_classes import HostedClass
from ringcast.runtime.codec.classes import ClassResolver
from ringcast.runtime.simulation.simulation import SECRET
from ringcast.security.credential import issue
from ringcast.security.private import write_private
from ringcast.security.secret import Secret
from ringcast.testing import Cluster, cluster, simulated

LARGE = bytes(range(256)) * 1024

both_sizes = pytest.mark.parametrize("data", [b"small", LARGE], ids=["small", "large"])


@dataclass
class NewPhoto:
    content: Any


class Album(DurableActor[None], name="new_handlers.Album", expose=True):
    @handler(resumable=True)
    async def render(self) -> None:
        await self.context.step("render", asyncio.sleep, 600, timeout=900)

    async def where(self) -> str:
        return self.context.node_id

    async def new_echo(self, *values: Any) -> list[Any]:
        return list(values)

    @handler(resumable=True)
    async def new_workflow(self, photo: NewPhoto) -> int:
        return len(photo.content)

    @handler(resumable=True)
    async def new_parent(self, photo: NewPhoto) -> int:
        return await self.context.step("child", self.context.ref(Album, "busy").new_workflow, photo, tries=1)


@contextlib.asynccontextmanager
async def lingering_album(**old_options: Any) -> AsyncGenerator[Cluster]:
    """Yield a cluster whose node 1 has the new release, while the album "busy" runs a step on node 0."""
    find_message = HostedClass.message
    resolve_class = ClassResolver.resolve

    def is_hidden(name: str) -> bool:
        with contextlib.suppress(LookupError):  # the test itself is the caller
            return (name.startswith("new_") or name.endswith("NewPhoto")) and c.here() is c.node(0)
        return False

    def message(actor_class: HostedClass, name: str) -> Any:
        return None if is_hidden(name) else find_message(actor_class, name)

    def resolve(resolver: ClassResolver, name: str, definition: bytes | None = None) -> type:
        return resolve_class(resolver, f"{name}IsMissing" if is_hidden(name) else name, definition)

    def announce(versions: list[tuple[int, Collection[str]]], room: int) -> dict[str, str]:
        return describe([(schema, [name for name in names if not is_hidden(name)]) for schema, names in versions], room)

    async with cluster(1, hosts=[__name__]) as c:
        await c.leave(0)
        with (
            patch.object(HostedClass, "message", message),
            patch.object(ClassResolver, "resolve", resolve),
            patch.object(hosted_classes, "describe", announce),
        ):
            await c.start(0, **old_options)
            await start(c.ref(Album, "busy").render)
            await c.add()
            await c.settled()
            await assert_still_lingers(c)
            yield c
            for node in c.running:
                await c.kill(node)  # a leave would wait for the step


async def assert_still_lingers(c: Cluster) -> None:
    await asyncio.sleep(0.5)
    assert await c.node(1).ref(Album, "busy").where() == c.node(0).id


@both_sizes
@simulated
async def test_arguments_of_an_unknown_class_arrive_whole(data: bytes) -> None:
    values = [data, NewPhoto({(1, 2): (bytearray(data), data[::-1])}), bytearray(data[1:]), [NewPhoto(data[2:])] * 20]
    async with lingering_album() as c:
        assert await c.node(1).ref(Album, "busy").new_echo(*values) == values


@simulated
async def test_a_large_array_in_an_unknown_class_arrives_whole() -> None:
    numpy = pytest.importorskip("numpy")
    pixels = numpy.arange(600_000).reshape(600, 1000)
    async with lingering_album() as c:
        [photo] = await c.node(1).ref(Album, "busy").new_echo(NewPhoto(pixels))
        assert numpy.array_equal(photo.content, pixels)


@pytest.mark.parametrize("caller", ["node", "client", "parent"])
@simulated(tls=True)
async def test_a_new_workflow_can_be_started(caller: str) -> None:
    async with lingering_album() as c:
        party = await c.client(c.node(1)) if caller == "client" else c.node(1)
        workflow = party.ref(Album, "other").new_parent if caller == "parent" else party.ref(Album, "busy").new_workflow
        async with asyncio.timeout(10):
            run = await start(workflow, NewPhoto(LARGE))
            assert await run.result() == len(LARGE)


@both_sizes
@simulated(tls=True)
async def test_a_call_that_the_hook_refuses_interrupts_no_step(data: bytes) -> None:
    refused = {"new_echo"}

    def authorize(caller: object, actor: object, method: str) -> bool:
        return method not in refused

    async with lingering_album(authorize=authorize) as c:
        album = c.node(1).ref(Album, "busy")
        with pytest.raises(NotAllowed):
            await album.new_echo(NewPhoto(data))
        await assert_still_lingers(c)
        refused.clear()
        assert await album.new_echo(NewPhoto(data)) == [NewPhoto(data)]


@both_sizes
@simulated(tls=True)
async def test_undecoded_values_of_a_limited_node_are_not_forwarded(data: bytes, tmp_path: Path) -> None:
    credential = issue(
        Secret.parse(SECRET, "secret"), "simulated", "node", "edge", now=time.time(), ttl=600, allow=["*"]
    )
    write_private(tmp_path / "edge", credential.render())
    async with lingering_album() as c:
        edge = await c.add(secret=tmp_path / "edge", hosts=[])
        await c.settled()
        await assert_still_lingers(c)
        with pytest.raises(CodecError, match="not known here"):
            await edge.ref(Album, "busy").new_echo(NewPhoto(data))
        await assert_still_lingers(c)
        assert await edge.ref(Album, "busy").new_echo(data) == [data]
