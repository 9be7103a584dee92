"""Calls of a new release reach an actor that lingers for a step on a node of the old release.

Simulated nodes share their modules, so the new names are hidden from the old node. test_production.py has two real
releases.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import functools
import time
from collections.abc import AsyncGenerator, AsyncIterator, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from ringcast import DurableActor, NotAllowed, Unreachable, WrongArguments, handler, retry, start, tell
from ringcast.actors.messages import Message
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


added: list[Any] = []


async def old_add(self: Album, photo: Any) -> None:
    """`Album.add` and `Album.publish` as the old release has them."""
    added.append(photo)


def with_session(method: Any) -> Any:
    @functools.wraps(method)
    async def supply(self: Album) -> Any:
        return await method(self, "session")

    return supply


class Album(DurableActor[None], name="new_handlers.Album", expose=True):
    @handler(resumable=True)
    async def render(self) -> None:
        await self.context.step("render", asyncio.sleep, 600, timeout=900)

    async def where(self) -> str:
        return self.context.node_id

    async def add(self, photo: Any, caption: str = "") -> None:
        added.append(photo)

    @handler(resumable=True)
    async def publish(self, photo: Any, caption: str = "") -> None:
        added.append(photo)

    async def send_add(self, *args: Any, **kwargs: Any) -> None:
        await self.context.send(self.context.ref(Album, "busy").add, *args, **kwargs)

    @handler(read_only=True)
    async def show(self, photo: Any) -> AsyncIterator[Any]:
        yield photo

    async def pause(self) -> None:
        await asyncio.sleep(1)

    @with_session
    async def query(self, session: str) -> str:
        return session

    async def new_add(self, photo: Any) -> None:
        added.append(photo)

    async def new_echo(self, *values: Any) -> list[Any]:
        return list(values)

    @handler(resumable=True)
    async def new_workflow(self, photo: NewPhoto) -> int:
        return len(photo.content)

    @handler(resumable=True)
    async def new_parent(self, photo: NewPhoto) -> int:
        return await self.context.step("child", self.context.ref(Album, "busy").new_workflow, photo, tries=1)


@contextlib.asynccontextmanager
async def lingering_album(*, has_new_handlers: bool = True, **old_options: Any) -> AsyncGenerator[Cluster]:
    """Yield a cluster whose node 1 has the new release, while the album "busy" runs a step on node 0."""
    added.clear()
    find_message = HostedClass.message
    resolve_class = ClassResolver.resolve

    def is_on_old_node() -> bool:
        with contextlib.suppress(LookupError):  # the test itself is the caller
            return c.here() is c.node(0)
        return False

    def is_hidden(name: str) -> bool:
        return is_on_old_node() and ((has_new_handlers and name.startswith("new_")) or name.endswith("NewPhoto"))

    def message(actor_class: HostedClass, name: str) -> Message | None:
        found = None if is_hidden(name) else find_message(actor_class, name)
        if name in ("add", "publish#start") and is_on_old_node():
            found = copy.copy(found)
            object.__setattr__(found, "function", old_add)
        return found

    def resolve(resolver: ClassResolver, name: str, definition: bytes | None = None) -> type:
        return resolve_class(resolver, f"{name}IsMissing" if is_hidden(name) else name, definition)

    def announce(versions: list[tuple[int, Collection[str]]]) -> dict[str, str]:
        return describe([(schema, [name for name in names if not is_hidden(name)]) for schema, names in versions])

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
            while not c.node(0).stats()["actors_lingering"]:  # Among equal versions, only some of the keys move.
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
        album = edge.ref(Album, "busy")
        with pytest.raises(Unreachable, match="cannot decode its arguments"):
            await album.new_echo(NewPhoto(data))
        decodable = asyncio.ensure_future(album.new_echo(data))
        assert await retry(album.new_echo, NewPhoto(data)) == [NewPhoto(data)]
        assert await decodable == [data]


@pytest.mark.parametrize("how", ["ask", "tell", "start", "send", "client"])
@pytest.mark.parametrize(
    ("args", "kwargs"),
    [(["sea", "June"], {}), (["sea"], {"caption": "June"}), ([NewPhoto(1)], {})],
    ids=["positional", "keyword", "class"],
)
@simulated(tls=True)
async def test_new_arguments_for_an_old_handler_end_the_wait(how: str, args: list[Any], kwargs: dict[str, Any]) -> None:
    async with lingering_album() as c:
        party = await c.client(c.node(1)) if how == "client" else c.node(1)
        album = party.ref(Album, "busy")
        if how == "tell":
            await tell(album.add, *args, **kwargs)
        elif how == "start":
            await start(album.publish, *args, **kwargs)
        elif how == "send":
            await party.ref(Album, "other").send_add(*args, **kwargs)
        else:
            await album.add(*args, **kwargs)
        await c.until(lambda: added == args[:1], 10, "the handler has run")
        assert await album.where() == c.node(1).id


@simulated
async def test_a_stream_with_a_large_value_of_a_new_class_ends_the_wait() -> None:
    async with lingering_album() as c:
        assert [photo async for photo in c.node(1).ref(Album, "busy").show(NewPhoto(LARGE))] == [NewPhoto(LARGE)]


@simulated(tls=True)
async def test_without_new_handlers_only_a_members_new_arguments_end_the_wait() -> None:
    async with lingering_album(has_new_handlers=False) as c:
        client = await c.client(c.node(1))
        untyped: Any = client.ref(Album, "busy")
        with pytest.raises(WrongArguments):
            await untyped.where("wrong")
        await assert_still_lingers(c)
        album = c.node(1).ref(Album, "busy")
        await album.add("sea", "June")
        assert await album.where() != c.node(0).id


@simulated
async def test_calls_that_fit_the_old_release_interrupt_no_step() -> None:
    async with lingering_album() as c:
        album = c.node(1).ref(Album, "busy")
        await album.add(photo="sea")
        assert await album.query() == "session"
        run = await start(album.render)
        await run.cancel()
        await assert_still_lingers(c)


@pytest.mark.parametrize(("name", "args"), [("new_add", [2]), ("add", [2, "June"])])
@simulated
async def test_a_message_for_the_new_release_keeps_its_place(name: str, args: list[Any]) -> None:
    async with lingering_album() as c:
        album = c.node(1).ref(Album, "busy")
        await tell(album.pause)
        await tell(album.add, 1)
        await tell(getattr(album, name), *args)
        for number in range(3, 60):  # until well after the move
            await tell(album.add, number)
            await asyncio.sleep(0.05)
        await album.where()
        assert added == list(range(1, 60))
