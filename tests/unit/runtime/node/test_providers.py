"""Dependencies: `provided` in an actor class, and ``Node(provide=…)``."""

from __future__ import annotations

import abc
import asyncio
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext
from dataclasses import dataclass
from typing import Any, NewType, Protocol, Self, assert_type
from unittest import mock
from unittest.mock import Mock

import pytest

from ringcast import (
    Actor,
    Client,
    ConfigError,
    Local,
    Node,
    NodeConfig,
    NodeStopped,
    Seeds,
    Unreachable,
    props,
    provided,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.places import eventually, new_cluster

Region = NewType("Region", str)
Names = NewType("Names", list[str])


class Model(Protocol):
    def answer(self) -> str: ...


class Mailer(abc.ABC):
    @abc.abstractmethod
    def send(self) -> None: ...


@dataclass
class Scripted:
    text: str

    def answer(self) -> str:
        return self.text


class Chat(Actor, expose=True):
    model = provided(Model)

    def __init__(self) -> None:
        self.first = assert_type(self.model, Model).answer()

    async def reply(self) -> str:
        return self.first


class LocalChat(Chat):
    region = provided(Region)

    async def where(self) -> str:
        return assert_type(self.region, Region)


class Guest(Actor):
    names = provided(Names)

    async def arrive(self) -> None: ...

    async def on_stop(self, reason: str) -> None:
        self.names.append("actor stopped")


def alone(provide: Any, **options: Any) -> Node:
    return Node(cluster=new_cluster(), discovery=[], provide=provide, **options)


def recorded(name: str, log: list[str]) -> Callable[[], object]:
    @asynccontextmanager
    async def provider() -> AsyncIterator[list[str]]:
        task = asyncio.current_task()
        log.append(f"open {name}")
        yield log
        assert asyncio.current_task() is task
        log.append(f"close {name}")

    return provider


async def made() -> Scripted:
    return Scripted("hello")


def generated() -> Iterator[Scripted]:
    yield Scripted("hello")


async def generated_later() -> AsyncIterator[Scripted]:
    yield Scripted("hello")


async def made_to_enter() -> object:
    return nullcontext(Scripted("hello"))


class Session(Scripted):
    def __enter__(self) -> None:
        self.text = "hello"

    def __exit__(self, *error: object) -> None: ...


class Pool(Scripted):
    def __await__(self) -> Iterator[None]:
        raise AssertionError("a pool that is only awaited would never be closed")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None: ...


@pytest.mark.parametrize(
    "provider",
    [
        lambda: Scripted("hello"),
        made,
        generated,
        generated_later,
        lambda: generated_later(),
        contextmanager(generated),
        asynccontextmanager(generated_later),
        made_to_enter,
        lambda: Session("closed"),
        lambda: Pool("hello"),
        lambda: mock.MagicMock(answer=lambda: "hello"),
    ],
)
async def test_actors_and_the_application_share_what_a_provider_makes(provider: Callable[[], object]) -> None:
    async with alone({Model: provider}) as node:
        assert await node.ref(Chat, "a").reply() == "hello"
        assert await (await node.spawn(props(Chat))).reply() == "hello"
        assert assert_type(node.provided(Model), Model) is node.provided(Model)


async def test_locks_are_provided_without_being_taken_and_generic_types_are_keys() -> None:
    provide = {asyncio.Lock: asyncio.Lock, Mailer: threading.Lock, list[int]: lambda: [1], list[str]: lambda: ["a"]}
    async with alone(provide) as node:
        assert not node.provided(asyncio.Lock).locked()
        assert not assert_type(node.provided(Mailer), Mailer).locked()  # type: ignore[attr-defined]
        assert (node.provided(list[int]), node.provided(list[str])) == ([1], ["a"])


async def test_providers_open_in_order_and_close_in_reverse_after_the_last_actor_in_each_lifespan() -> None:
    log: list[str] = []
    node: Node = alone(
        {Names: recorded("one", log), Region: lambda: node.provided(Names)[-1], int: recorded("two", log)}
    )
    for _ in range(2):
        async with node.lifespan(None):
            assert node.provided(Region) == "open one"
            await node.ref(Guest, "a").arrive()
        assert log == ["open one", "open two", "actor stopped", "close two", "close one"]
        log.clear()
    with pytest.raises(NodeStopped):
        node.provided(Names)


async def test_a_failing_provider_stops_the_start_by_name_and_the_earlier_ones_close() -> None:
    log: list[str] = []
    node = alone({Names: recorded("one", log), Model: lambda: 1 / 0, int: recorded("two", log)})
    with pytest.raises(ConfigError, match=r"provider of .*\.Model has failed: ZeroDivisionError") as caught:
        await node.start()
    assert isinstance(caught.value.__cause__, ZeroDivisionError)
    assert log == ["open one", "close one"]


async def test_a_provider_cannot_use_a_later_one_and_nobody_gets_what_is_not_provided() -> None:
    node: Node = alone({Region: lambda: node.provided(Model), Model: made})
    with pytest.raises(ConfigError, match="list it before"):
        await node.start()
    with pytest.raises(ConfigError, match=r"does not provide int; .*Region, .*Model"):
        node.provided(int)


async def test_leaving_interrupts_a_provider_that_never_opens() -> None:
    log: list[str] = []
    node = alone({Names: recorded("one", log), Model: asyncio.Event().wait})
    starting = asyncio.create_task(node.start())
    await eventually(lambda: bool(log))
    await node.leave()
    with pytest.raises(NodeStopped):
        await starting
    assert log == ["open one", "close one"]


async def test_providers_that_fail_or_hang_when_they_close_do_not_keep_the_others_open() -> None:
    async def failing() -> AsyncIterator[int]:
        yield 1
        raise OSError("gone")

    async def hanging() -> AsyncIterator[str]:
        yield ""
        await asyncio.Event().wait()

    log: list[str] = []
    async with alone({Names: recorded("one", log), int: failing, str: hanging}, config=NodeConfig(drain_timeout=0.1)):
        pass
    assert log == ["open one", "close one"]


async def test_a_node_leaves_when_the_task_group_of_a_provider_fails() -> None:
    broken, log = asyncio.Event(), list[str]()

    async def read() -> None:
        await broken.wait()
        raise OSError("the pipe has closed")

    async def session() -> AsyncIterator[list[str]]:
        async with asyncio.TaskGroup() as group:
            group.create_task(read())
            yield log

    async with alone({Names: session}) as node:
        await node.ref(Guest, "a").arrive()
        broken.set()
        await eventually(lambda: not node.ready)
    assert log == ["actor stopped"]


def test_providers_close_after_the_actors_in_a_program_that_never_leaves() -> None:
    log: list[str] = []

    async def main() -> None:
        node = alone({Names: recorded("one", log)})
        await node.start()
        await node.ref(Guest, "a").arrive()

    asyncio.run(main())
    assert log[-1] == "close one"


@pytest.mark.parametrize(
    ("provide", "said"),
    [
        ([made], "takes a dict"),
        ({"model": made}, "a key is a class"),
        ({Model | None: made}, "a key is a class"),
        ({Model: Scripted("hello")}, "lambda: value"),
        ({Mock: Mock()}, "lambda: value"),  # a value that can be called, as a sessionmaker can
        ({Model: asynccontextmanager(generated_later)()}, "without calling it"),
        ({Model: Scripted}, "without arguments .*'text'"),
        ({Region: str, NewType("Region", int): int}, "both called"),
    ],
)
def test_wrong_providers_are_refused_when_the_node_is_made(provide: object, said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        alone(provide)


def test_wrong_declarations_are_refused() -> None:
    with pytest.raises(TypeError, match="takes a class, a protocol or a NewType"):
        provided(generated)  # type: ignore[arg-type]
    with pytest.raises(TypeError) as caught:
        type("Wrong", (Actor,), {"context": provided(Model)})
    assert "reserved" in str(caught.value)
    with pytest.raises(AttributeError, match="belongs in the body of an actor class"):
        provided(Model).answer()
    with pytest.raises(TypeError, match=r"Chat\.model is provided to actors that a node has started"):
        Chat()


async def test_a_dataclass_field_is_provided_and_an_assigned_value_replaces_it() -> None:
    @dataclass
    class Desk(Actor):
        region: Region = provided(Region)  # noqa: RUF009

        async def where(self) -> str:
            return self.region

    async with alone({Region: lambda: "north"}) as node:
        assert await node.ref(Desk, "a").where() == "north"
        assert await (await node.spawn(props(Desk, Region("south")))).where() == "south"


@simulated
async def test_only_nodes_that_provide_all_its_needs_host_a_class() -> None:
    async with cluster(3, provide={Model: made}) as c:
        with pytest.raises(Unreachable, match=r"LocalChat.*needs .*\.Region, which this node does not provide"):
            await c.ref(LocalChat, 1).where()
        await c.leave(2)
        await c.start(2, provide={Model: made, Region: lambda: "north"})
        await c.settled()
        assert {c.owner(c.ref(Chat, key)) for key in range(60)} == set(c.nodes)
        assert {await c.ref(LocalChat, key).where() for key in range(20)} == {"north"}
        assert await (await c.node(0).spawn(props(LocalChat))).where() == "north"


async def test_a_script_beside_the_service_takes_none_of_its_actors_not_even_those_sent_by_value() -> None:
    class Unimportable(Actor):
        model = provided(Model)

        async def reply(self) -> str:
            return self.model.answer()

    async with (
        alone({Model: made}) as service,
        Node(cluster=service.cluster, discovery=[Seeds([service.address])]) as script,
    ):
        await script.wait_for_members(2, 20)
        for key in range(12):
            assert await script.ref(Chat, key).reply() == await script.ref(Unimportable, key).reply() == "hello"
        with pytest.raises(Exception, match=r"needs .*\.Model, which this node does not provide"):
            await (await script.spawn(props(Chat), on=Local())).reply()
        async with Client(service.address, cluster=service.cluster) as client:
            with pytest.raises(Unreachable, match=r"LocalChat.*needs .*\.Region"):
                await client.ref(LocalChat, 1).reply()


@pytest.mark.slow
def test_a_script_that_imports_itself_has_one_dependency_for_both_copies_of_a_type(tmp_path: Any) -> None:
    (tmp_path / "service.py").write_text(
        "import asyncio, ringcast\n"
        "class Rates:\n    euro = 2\n"
        "class Till(ringcast.Actor):\n    rates = ringcast.provided(Rates)\n"
        "    async def rate(self): return self.rates.euro\n"
        "async def main():\n"
        "    async with ringcast.Node(discovery=[], provide={Rates: Rates}) as node:\n"
        "        import __main__\n"
        "        print(await node.ref(__main__.Till, 1).rate())\n"
        "if __name__ == '__main__':\n    import service\n    asyncio.run(service.main())\n"
    )
    assert subprocess.check_output([sys.executable, tmp_path / "service.py"], text=True, timeout=100) == "2\n"
