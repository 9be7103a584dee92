"""The local variables of a failed call or start are freed with its exception, without the garbage collector."""

from __future__ import annotations

import asyncio
import gc
import traceback
import weakref
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress

import pytest

from ringcast import Actor, ActorStopped, DurableActor, Node, handler
from ringcast.interpreter.gil import IS_FREE_THREADED


class Tensor:
    pass


allocated = weakref.WeakSet[Tensor]()
reported_errors: list[Exception] = []


def forward() -> None:
    tensor = Tensor()
    allocated.add(tensor)
    raise MemoryError("the device is full")


async def fail(how: str) -> None:
    if how == "in a thread":
        await asyncio.to_thread(forward)
    elif how == "in a task":
        await asyncio.create_task(fail("later"))
    elif how == "later":
        await asyncio.sleep(0)
    forward()


class Model(Actor, name="freed.Model"):
    async def plain(self, how: str) -> None:
        await fail(how)

    @handler(read_only=True)
    async def reading(self, how: str) -> None:
        await fail(how)

    @handler(background=True)
    async def background(self, how: str) -> None:
        await fail(how)

    @handler(timeout=60)
    async def limited(self, how: str) -> None:
        await fail(how)

    async def reported(self) -> None:
        try:
            await fail("later")
        except MemoryError as error:
            reported_errors.append(error)
            raise

    async def nested(self, how: str) -> None:
        await self.context.ref(Model, "inner").plain(how)

    @handler(read_only=True)
    async def stream(self, how: str) -> AsyncIterator[int]:
        yield 1
        await fail(how)


class DurableModel(DurableActor[int], Model, name="freed.DurableModel"):
    pass


class TooLarge(Model, name="freed.TooLarge"):
    async def on_start(self) -> None:
        self.weights = Tensor()
        allocated.add(self.weights)
        try:
            await fail(str(self.context.key))
        except MemoryError as error:
            raise RuntimeError("the model does not fit") from error


@pytest.fixture(autouse=True)
def without_collector() -> Iterator[None]:
    allocated.clear()
    gc.disable()
    yield
    gc.enable()


async def all_is_freed() -> bool:
    """A thread lets go of its exception only when it next gets the processor."""
    for _ in range(500):
        if not allocated:
            return True
        await asyncio.sleep(0.002)
        if IS_FREE_THREADED:  # It leaves the freeing of an object to the thread that has made it, so that must wake up.
            await asyncio.to_thread(int)
    return False


WAYS = "at once", "later", "in a task", "in a thread"


@pytest.mark.parametrize("cls", [Model, DurableModel])
@pytest.mark.parametrize("method", ["plain", "reading", "background", "limited", "nested", "stream"])
async def test_a_failed_call_frees_its_locals(ringcast_node: Node, cls: type[Model], method: str) -> None:
    model = ringcast_node.ref(cls, 1)
    for how in WAYS:
        with suppress(MemoryError):
            if method == "stream":
                async for _ in model.stream(how):
                    pass
            else:
                await getattr(model, method)(how)
            pytest.fail("the call must fail")
        assert await all_is_freed(), how


async def test_a_handlers_error_keeps_its_locals_for_a_debugger(ringcast_node: Node) -> None:
    with pytest.raises(MemoryError):
        await ringcast_node.ref(Model, 1).reported()
    *_, (frame, _) = traceback.walk_tb(reported_errors.pop().__traceback__)
    assert frame.f_locals["tensor"] in allocated


@pytest.mark.parametrize("how", WAYS)
async def test_a_failed_start_frees_its_locals_although_the_error_is_kept(ringcast_node: Node, how: str) -> None:
    with pytest.raises(ActorStopped) as raised:
        await ringcast_node.ref(TooLarge, how).plain("")
    assert await all_is_freed()
    assert "in forward" in "".join(traceback.format_exception(raised.value))
