"""Handlers that exit, use threads, send large values or wait for long."""

import asyncio
import gc
import math
import sys
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NamedTuple

import pytest

from ringcast import (
    MAYBE_EXECUTED,
    NOT_SENT,
    Actor,
    ActorStopped,
    Backoff,
    Certainty,
    ChildSpec,
    Client,
    ConfigError,
    DurableActor,
    Node,
    OneForOne,
    RemoteError,
    Retry,
    Seeds,
    Supervisor,
    Unreachable,
    WrongArguments,
    handler,
    props,
    retry,
    tell,
    testing,
    using,
)
from tests.unit.runtime.places import REMOTE, Place, a_place, eventually, gates, new_cluster

QUICK = Backoff(first=0.001, factor=1)


class Seat(NamedTuple):
    row: str
    number: int


class Picture:
    pass


pictures: weakref.WeakSet[Picture] = weakref.WeakSet()


class Tool(Actor, name="ordinary.Tool", expose=True, supervision=OneForOne(backoff=QUICK)):
    async def epoch(self) -> int:
        return self.context.epoch

    async def exit(self, waits: bool) -> None:
        if waits:
            await asyncio.sleep(0)
        sys.exit("no such file")

    @handler(read_only=True)
    async def read_and_exit(self, waits: bool) -> None:
        await self.exit(waits)

    async def exit_in_task(self, how: str) -> None:
        if how == "group":
            async with asyncio.TaskGroup() as group:
                group.create_task(self.exit(True))
        elif how == "thread":
            await asyncio.gather(asyncio.to_thread(sys.exit, "no such file"))
        else:
            await asyncio.wait_for(self.exit(False), 30)

    async def row(self) -> Any:
        return self.context.key.row

    async def show(self, picture: Picture, waits: bool) -> Picture:
        pictures.add(picture)
        self.context.after(3600, self.epoch)
        if waits:
            await asyncio.sleep(0.001, picture)
        return picture

    @handler(read_only=True, timeout=math.inf)
    async def news(self, quiet: float) -> AsyncIterator[int]:
        await asyncio.sleep(quiet)
        yield 1

    async def epochs(self) -> AsyncIterator[int]:
        while True:
            await asyncio.sleep(0.05)
            yield await self.context.ref(Tool, "other").epoch()

    async def fail(self, key: str, *certainties: Certainty) -> int:
        gates.seen.append(key)
        for certainty in certainties[len(gates.seen) - 1 :]:
            raise Unreachable("lost", certainty=certainty, actor=f"ordinary.Tool[{key!r}]", method="fail")
        return len(gates.seen)


class ExitsAtStart(Actor):
    async def on_start(self) -> None:
        sys.exit(2)

    async def ping(self) -> None: ...


class ExitsAtStop(Actor):
    async def on_stop(self, reason: str) -> None:
        sys.exit(2)

    async def ping(self) -> None: ...


class Mailer(Actor):
    async def ping(self) -> None: ...


class Post(Supervisor):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Mailer), name=name) for name in ("mailer",)]


class Auction(DurableActor[list[int]], name="ordinary.Auction"):
    async def mailer(self) -> Any:
        return await (await self.context.supervise(Post)).child("mailer")

    async def keyed_mailer(self) -> Any:
        self.context.ref(Auction, "other")
        return self.context.ref(Mailer, "mailer")

    async def bid(self, amount: int) -> list[int]:
        self.state.append(amount)
        return self.state if amount else sys.exit()


class Watcher(DurableActor[list[str]], name="ordinary.Watcher"):
    async def watch(self, ref: Any) -> None:
        await self.context.watch(ref)

    @handler(read_only=True)
    async def reasons(self) -> list[str]:
        await gates.passing("ended")
        return self.state

    async def on_terminated(self, ref: Any, reason: str) -> None:
        self.state.append(reason)
        gates.let_go("ended")


class Patient(Actor):
    def __init__(self) -> None:
        self._notice = asyncio.Event()

    async def watch(self, ref: Any) -> None:
        await self.context.watch(ref)

    async def end(self, ref: Any) -> None:
        await self.context.stop(ref)

    @handler(read_only=True)
    async def wait(self) -> bool:
        return await self._notice.wait()

    async def has_notice(self) -> bool:
        return self._notice.is_set()

    async def on_terminated(self, ref: Any, reason: str) -> None:
        self._notice.set()


async def test_a_waiting_reader_does_not_hold_back_on_terminated(here: Place) -> None:
    watcher, mailer = here.node.ref(Watcher, "a"), await here.node.spawn(props(Mailer))
    await watcher.watch(mailer)
    reading = asyncio.create_task(watcher.reasons())
    await gates.entered("ended")
    await here.node.stop(mailer)
    assert await reading == ["stopped"]
    await here.node.stop(watcher)
    assert await watcher.reasons() == ["stopped"]


async def test_system_exit_fails_only_the_actor(place: Place) -> None:
    tool = place.node.ref(Tool, "a")
    epochs = {await tool.epoch()}
    for method in (tool.exit, tool.read_and_exit):
        for waits in (False, True):
            with pytest.raises(RemoteError, match="SystemExit: no such file"):
                await method(waits)
            epochs.add(await tool.epoch())
    await tell(tool.exit, True)
    assert len(epochs | {await tool.epoch()}) == 6
    with pytest.raises(ActorStopped, match="SystemExit"):
        await place.node.ref(ExitsAtStart, "a").ping()
    await place.node.ref(ExitsAtStop, "a").ping()
    await place.node.stop(place.node.ref(ExitsAtStop, "a"))


async def test_system_exit_rolls_a_transaction_back(here: Place) -> None:
    auction = here.node.ref(Auction, "a")
    await auction.bid(1)
    with pytest.raises(RemoteError, match="SystemExit"):
        await auction.bid(0)
    assert await auction.bid(2) == [1, 2]


async def test_idle_actors_hold_no_message(place: Place) -> None:
    tools = [place.node.ref(Tool, number) for number in range(6)]
    for waits in (True, True, False):
        await asyncio.gather(*(tool.show(Picture(), waits) for tool in tools))
    async with asyncio.timeout(10):
        while pictures:
            await asyncio.sleep(0.3)
            gc.collect()


async def test_calls_from_another_loop_are_refused(place: Place) -> None:
    async def call(work: Callable[[], Awaitable[object]]) -> None:
        with pytest.raises(RuntimeError, match="run_coroutine_threadsafe"):
            await work()

    async with Client(place.owner.address, cluster=place.owner.cluster) as client:
        tool, outside = place.node.ref(Tool, "a"), client.ref(Tool, "a")
        epoch = await tool.epoch()
        assert await outside.epoch() == epoch
        works: list[Callable[[], Awaitable[object]]] = [tool.epoch, outside.epoch, place.node.leave, client.close]
        works += [lambda: tell(tool.exit, False), lambda: anext(tool.news(0)), lambda: place.node.spawn(props(Tool))]
        for work in works:
            await asyncio.to_thread(asyncio.run, call(work))
        assert await tool.epoch() == epoch


async def test_a_stream_may_be_quiet_for_longer_than_an_ask_may_take() -> None:
    async def read(caller: Node | Client, key: str) -> list[int]:
        return [item async for item in caller.ref(Tool, key).news(2.5)]

    async with (
        a_place(REMOTE, ask_timeout=1.0) as place,
        Client(place.node.address, cluster=place.node.cluster, ask_timeout=1.0) as client,
    ):
        callers: list[Node | Client] = [place.owner, place.node, client]
        assert await asyncio.gather(*map(read, callers, "abc", strict=True)) == [[1]] * 3


@pytest.mark.slow
async def test_a_stream_older_than_its_timeout_can_still_ask(here: Place) -> None:
    stream = using(here.node.ref(Tool, "a"), timeout=3).epochs()
    assert len({await anext(stream) for _ in range(65)}) == 1


async def test_an_actor_finds_the_supervised_worker(here: Place) -> None:
    auction = here.node.ref(Auction, "a")
    mailer = await auction.mailer()
    await here.node.stop(auction)
    await mailer.ping()
    assert mailer == await auction.mailer() == await (await here.node.supervise(Post, "Post")).child("mailer")
    with pytest.raises(WrongArguments, match=r"lookup\(Mailer, 'mailer', parent='/Post'\)"):
        await (await auction.keyed_mailer()).ping()


async def test_retry_respects_certainty(here: Place) -> None:
    fail = here.node.ref(Tool, "a").fail
    careful, bold = Retry(3, QUICK), Retry(3, QUICK, idempotent=True)

    async def outcome(call: Awaitable[int]) -> tuple[Certainty | None, int]:
        gates.seen.clear()
        try:
            return None, await call
        except Unreachable as error:
            return error.certainty, len(gates.seen)

    assert await outcome(retry(fail, "a", NOT_SENT)) == (None, 2)
    assert await outcome(careful(fail, "a", *[NOT_SENT] * 5)) == (NOT_SENT, 3)
    assert await outcome(careful(fail, "a", MAYBE_EXECUTED)) == (MAYBE_EXECUTED, 1)
    assert await outcome(careful(fail, "called by the handler", NOT_SENT)) == (NOT_SENT, 1)
    assert await outcome(bold(fail, "a", MAYBE_EXECUTED)) == (None, 2)
    assert await outcome(bold(fail, "a", MAYBE_EXECUTED, NOT_SENT, NOT_SENT)) == (MAYBE_EXECUTED, 3)
    with pytest.raises(ConfigError, match="attempts"):
        Retry(0)


async def test_retry_waits_for_a_host() -> None:
    async with Node(cluster=new_cluster(), discovery=[], hosts=[]) as node:
        asking = asyncio.create_task(Retry(1000, Backoff(0.02, 1))(node.ref(Tool, "a").epoch))
        async with Node(cluster=node.cluster, discovery=[Seeds([node.address])]):
            assert await asking > 0


async def test_a_client_without_an_address_finds_the_local_node_and_its_successor() -> None:
    cluster = new_cluster()
    async with Node(cluster=cluster) as first, Client(cluster=cluster, connect_timeout=30) as client:
        assert await client.ref(Tool, "a").epoch() > 0
        await first.leave()
        async with Node(cluster=cluster) as second:
            await eventually(lambda: client.node == second.id, 30)
    with pytest.raises(Unreachable, match="announces itself on this machine"):
        await Client(cluster=new_cluster(), connect_timeout=0.05).start()


async def test_system_exit_in_a_handlers_task_fails_only_the_actor(place: Place) -> None:
    tool = place.node.ref(Tool, "a")
    for how in ("wait_for", "thread", "group"):
        epoch = await tool.epoch()
        with pytest.raises(RemoteError, match="SystemExit: no such file"):
            await tool.exit_in_task(how)
        assert await tool.epoch() > epoch


@pytest.mark.parametrize("pause", [0, 1])
@testing.simulated
async def test_on_terminated_overtakes_a_writer_that_waits_for_a_reader(pause: float) -> None:
    async with testing.cluster(1, hosts=[__name__]) as nodes:
        patient, mailer = nodes.ref(Patient, "a"), nodes.ref(Mailer, "a")
        await mailer.ping()
        await patient.watch(mailer)
        calls = asyncio.gather(patient.wait(), patient.has_notice())
        await asyncio.sleep(pause + 0.1)
        await nodes.ref(Patient, "b").end(mailer)
        assert list(await calls) == [True, True]


async def test_a_named_tuple_key_keeps_its_fields(place: Place) -> None:
    tool = place.node.ref(Tool, Seat("f", 7))
    assert await tool.row() == "f"
    async with Client(place.owner.address, cluster=place.owner.cluster) as client:
        for same in (place.node.ref(Tool, ("f", 7)), client.ref(Tool, Seat("f", 7))):
            assert await same.epoch() == await tool.epoch()


async def test_a_named_tuple_key_has_the_state_of_the_plain_tuple(here: Place) -> None:
    auction = here.node.ref(Auction, Seat("f", 7))
    await auction.bid(1)
    await here.node.stop(auction)
    assert await here.node.ref(Auction, ("f", 7)).bid(2) == [1, 2]


def test_a_second_loop_in_the_nodes_thread_is_told_what_to_do() -> None:
    node = Node(cluster=new_cluster(), discovery=[])
    with asyncio.Runner() as first:
        first.run(node.start())
        tool = node.ref(Tool, "a")
        epoch = first.run(tool.epoch())
        with pytest.raises(RuntimeError, match="another event loop"):
            asyncio.run(tool.show(Picture(), True))
        assert first.run(tool.epoch()) == epoch
        first.run(node.leave())
