"""Whatever Python accepts as an async method is a message, and the rest is refused with the reason."""

import asyncio
import contextlib
import dataclasses
import functools
import inspect
from collections.abc import AsyncIterator
from typing import Any

import pytest
import wrapt

from ringcast import Actor, DurableActor, Every, Node, WrongArguments, broadcast, handler
from ringcast.actors.actor import actor_type


def wrapped(function: Any) -> Any:
    return functools.wraps(function)(bare(function))


def bare(function: Any) -> Any:
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


def proxied(function: Any) -> Any:
    def wrapper(bound: Any, instance: Any, args: Any, kwargs: Any) -> Any:
        assert isinstance(instance, Actor)
        return bound(*args, **kwargs)

    proxy: Any = wrapt.FunctionWrapper
    return proxy(function, wrapper)


class Descriptor:
    def __init__(self, function: Any) -> None:
        self.function = function

    def __get__(self, actor: object, owner: type) -> Any:
        return functools.partial(self.function, actor)


async def double(self: object, n: int) -> int:
    return 2 * n


async def count(self: object, n: int) -> AsyncIterator[int]:
    for number in range(n):
        yield number


def plain(self: object, n: int) -> int:
    return n


DECORATORS: list[Any] = [wrapped, bare, proxied, Descriptor, functools.partialmethod, functools.singledispatchmethod]
partial_method: Any = functools.partialmethod


class Stored(DurableActor[list[int]], name="methods.Stored"):
    pass


class Mixin:
    four = handler(read_only=True)(partial_method(double, 2))


class Tool(Mixin, Actor, expose=True):
    @functools.singledispatchmethod
    async def kind(self, value: object) -> str:
        return "other"

    @kind.register
    async def _(self, value: int) -> str:
        return "number"

    @staticmethod
    async def echo(n: int) -> int:
        return n

    @classmethod
    async def title(cls) -> str:
        return cls.__name__


async def test_decorated_methods_reply_and_stream() -> None:
    async with Node(discovery=[]) as node:
        for number, decorate in enumerate(DECORATORS):
            body = {"__qualname__": f"<locals>.Tool{number}", "double": decorate(double), "count": decorate(count)}
            cls: Any = type("Tool", (Actor,), body)
            ref = node.ref(cls, "a")
            assert [await ref.double(1), await ref.double(2)] == [2, 4], decorate
            assert [item async for item in ref.count(2)] == [0, 1], decorate
            with pytest.raises(WrongArguments):
                await ref.double(1, 2)
            with pytest.raises(TypeError, match="unsupported operand") as caught:
                await ref.double(None)
            assert type(caught.value) is TypeError
        tool: Any = node.ref(Tool, "a")
        assert [await tool.kind(1), await tool.kind("1")] == ["number", "other"]
        assert [await tool.four(), await tool.echo(3), await tool.title()] == [4, 3, "Tool"]
        assert [list(inspect.signature(method).parameters) for method in (tool.four, tool.echo)] == [[], ["n"]]


def test_options_are_kept_and_static_methods_stay_closed_to_clients() -> None:
    messages = actor_type(Tool).messages
    assert messages["four"].options.read_only
    assert [name for name, message in messages.items() if message.is_exposed] == ["kind"]


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (functools.cache(double), "awaited only once"),
        (contextlib.asynccontextmanager(count), "context manager"),
        (proxied(plain), "plain function"),
        (partial_method(plain, 1), "plain function"),
        (functools.singledispatchmethod(plain), "plain function"),
    ],
    ids=["cache", "context", "wrapt", "partial", "dispatch"],
)
def test_unsupported_methods_are_refused(value: object, reason: str) -> None:
    with pytest.raises(TypeError, match=f"Broken.method .*{reason}"):
        type("Broken", (Actor,), {"method": value})


def test_a_decorator_does_not_hide_a_writing_stream_of_a_durable_actor() -> None:
    with pytest.raises(TypeError, match="read_only"):

        class Feed(DurableActor[list[int]]):  # pyright: ignore[reportUnusedClass]
            items = wrapped(count)


def test_a_rebuilt_class_keeps_its_keywords() -> None:
    @dataclasses.dataclass(slots=True)
    class Cart(Actor, name="methods.Cart", mailbox=7, expose=True):
        size: int = 0

    options = Cart.__class_options__
    assert (options.name, options.mailbox, options.expose) == ("methods.Cart", 7, True)


async def test_timers_reminders_and_broadcast_take_decorated_methods(ringcast_node: Node) -> None:
    ticks = asyncio.Queue[str]()

    async def tick(self: Any, source: str) -> None:
        await self.context.forget(source)
        ticks.put_nowait(source)

    async def arm(self: Any) -> None:
        self.context.after(0, self.tick, "timer")
        self.context.after(0, self.second)
        await self.context.remind("reminder", Every(0.01), self.tick, "reminder")
        with pytest.raises(TypeError, match="of the actor itself"):
            self.context.after(0, object.__new__(self.__class__).tick)

    for number, decorate in enumerate(DECORATORS):
        body = {"__qualname__": f"<locals>.Clock{number}", "double": decorate(double), "tick": decorate(tick)}
        body |= {"arm": arm, "first": partial_method(tick, "first"), "second": partial_method(tick, "second")}
        cls: Any = type("Clock", (Stored,), body, name=f"methods.Clock{number}")
        ref = ringcast_node.ref(cls, "a")
        await ref.arm()
        assert {await ticks.get() for _ in range(3)} == {"timer", "second", "reminder"}, decorate
        assert await broadcast([ref], cls.double, 2) == [4], decorate
        await broadcast([ref], cls.second)
        assert ticks.get_nowait() == "second"


async def test_wrong_arguments_are_told_from_a_type_error_behind_a_nameless_async_decorator() -> None:
    def nameless(function: Any) -> Any:
        async def wrapper(*args: Any) -> Any:
            return await function(*args)

        return wrapper

    class Hidden(Actor):
        @nameless
        @nameless
        async def twice(self, n: int) -> int:
            return 2 * n

    async with Node(discovery=[]) as node:
        with pytest.raises(WrongArguments):
            await node.ref(Hidden, "a").twice(1, 2)
        with pytest.raises(TypeError, match="unsupported operand") as caught:
            await node.ref(Hidden, "a").twice(None)
        assert type(caught.value) is TypeError
