"""A program that must pass mypy --strict and pyright; it is checked, never run."""

from __future__ import annotations

import asyncio
import enum
import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from functools import partial
from typing import Any, Generic, Literal, TypeVar, assert_type

from psycopg import AsyncConnection
from psycopg.rows import DictRow
from psycopg_pool import AsyncConnectionPool
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker

from ringcast import (
    PERMANENT,
    Actor,
    ActorName,
    At,
    Authorize,
    BlockingClient,
    ChildSpec,
    Client,
    Context,
    DurableActor,
    Every,
    Fatal,
    Identity,
    Isolated,
    Labels,
    Local,
    Member,
    Node,
    OneForOne,
    OwnNode,
    Props,
    Ref,
    RestForOne,
    RunHandle,
    Seeds,
    Supervisor,
    Timer,
    broadcast,
    current_job,
    current_run,
    handler,
    is_ref,
    job,
    own_node,
    props,
    provided,
    start,
    stored_dict,
    stored_list,
    submit,
    tell,
    using,
    watching,
)
from ringcast.django import send as send_with_django
from ringcast.types import Presence, Present


class Total(DurableActor[dict[str, int]], name="t.Total"):
    schema = 2

    def migrate(self, old: dict[str, int], schema: int) -> dict[str, int]:
        return {**old, "from": schema}

    async def on_start(self) -> None:
        await self.context.remind("add", Every(60.0, misfire="skip"), self.add, "a", 1)
        await self.context.remind("end", At(1.8e9), self.add, "a")

    async def add(self, name: str, n: int = 1) -> int:
        assert_type(self.state, dict[str, int])
        self.state[name] = self.state.get(name, 0) + n
        await self.context.save()
        assert_type(await self.context.forget("add"), bool)
        return self.state[name]


async def durable(node: Node) -> None:
    total = node.ref(Total, "t")
    assert_type(await total.add("a", 1), int)
    assert_type(await using(total, idempotency_key="k").add("a"), int)


class Counter(Actor, mailbox=10, idle_after=None, supervision=OneForOne(), restart_on=(ValueError,), name="t.Counter"):
    def __init__(self) -> None:
        self._value = 0

    async def add(self, n: int = 1) -> int:
        self._value += n
        return self._value

    @handler(read_only=True, timeout=3.0)
    async def names(self) -> list[str]:
        return []

    @handler
    async def plain(self) -> None: ...

    @handler(read_only=True)
    async def count_to(self, upto: int) -> AsyncGenerator[int]:
        for n in range(upto):
            yield n

    async def words(self) -> AsyncIterator[str]:
        yield "word"


class Worker(Actor, placement=Labels(gpu="1")):
    # Not at `self._counter` in the method: there pyright 1.1.414 does not take an alias of a bare type variable.
    _counter: Ref[Counter]

    def __init__(self, queue: str, *, retries: int = 3) -> None:
        self._queue = queue
        self._counter = self.context.ref(Counter, "hits")
        self._timer: Timer | None = None

    async def on_start(self) -> None:
        self._timer = self.context.after(1.5, self.flush, 3)
        self.context.every(2, self.work)
        await tell(self.context.me.flush, 3)
        self.context.log.info("started", key=self.context.key, epoch=self.context.epoch)

    async def on_stop(self, reason: str) -> None: ...

    async def flush(self, n: int) -> None:
        if n > 3:
            raise Fatal

    async def work(self) -> int:
        child = await self.context.spawn(props(Worker, "other", retries=1), name="child", restart=PERMANENT)
        assert_type(child, Worker)
        await self.context.watch(child)
        await self.context.stop(child)
        return await self._counter.add()


async def add_to(counter: Ref[Counter]) -> int:
    return await counter.add(1)


class Shop(Supervisor, supervision=RestForOne(max_restarts=3)):
    def children(self) -> Sequence[ChildSpec]:
        return [ChildSpec(props(Worker, "queue"), name="w", restart=PERMANENT, on=Local())]

    async def open_hours(self) -> int:
        return len(self.context.children)


async def main() -> None:
    async with Node(cluster="c", labels={"gpu": "1"}) as node:
        hits = node.ref(Counter, "hits")
        assert_type(hits, Counter)
        assert_type(await hits.add(2), int)
        assert_type(await hits.names(), list[str])
        assert_type(await hits.plain(), None)
        assert_type(await add_to(hits), int)
        async for n in hits.count_to(3):
            assert_type(n, int)
        async for word in hits.words():
            assert_type(word, str)

        assert_type(await tell(hits.add, 1), None)
        await tell(hits.add, n=1)
        assert_type(using(hits, timeout=1.0, detached=True, idempotency_key="k"), Counter)
        assert_type(await using(hits, timeout=1.0).add(), int)
        assert_type(submit(hits.add, 2), asyncio.Task[int])
        assert_type(await submit(hits.names), list[str])
        assert_type(await broadcast([hits, hits], Counter.add, 2), list[int | Exception])
        assert_type(await asyncio.gather(hits.add(), hits.names()), tuple[int, list[str]])

        description = props(Worker, "queue", retries=2)
        assert_type(description, Props[Worker])
        worker = await node.spawn(description, name="w", on=Local())
        assert_type(worker, Worker)
        assert_type(await worker.work(), int)
        assert_type(await node.locate(worker), Member)
        shop = await node.supervise(Shop, name="shop")
        assert_type(shop, Shop)
        assert_type(await shop.open_hours(), int)
        assert_type(await shop.remove_child("w"), bool)
        await node.stop(worker)
        async with watching(worker) as ended:
            assert_type(await ended, str)
        if is_ref(hits):
            print(hits)


class Open(Actor, expose=True):
    @handler(expose=False)
    async def closed(self) -> None: ...

    async def who(self) -> Identity | None:
        return self.context.caller


def authorize(caller: Identity, actor: ActorName, method: str) -> bool | str:
    return caller.name == "web" or f"{caller.role} may not {method} {actor}"


async def outside() -> None:
    hook: Authorize = authorize
    Node(authorize=hook)
    async with Client(["10.0.0.5:7400", Seeds(["10.0.0.6:7400"])], credential="web.credential") as client:
        hits = client.ref(Counter, "hits")
        assert_type(hits, Counter)
        assert_type(await hits.add(2), int)
        async for n in hits.count_to(3):
            assert_type(n, int)
        await tell(hits.add, 1)
        assert_type(await client.ref(Open, "o").who(), Identity | None)
        assert_type(client.node, str | None)
    Client("10.0.0.5:7400")


Content = TypeVar("Content")


class Crate(Actor, Generic[Content], mailbox=10, idle_after=None, restart_on=(OSError,)):  # noqa: UP046 - users write this too
    async def swap(self, item: Content) -> Content:
        return item


class Region(enum.Enum):
    NORTH = "north"


async def generic_actors_and_keys(node: Node) -> None:
    assert_type(await node.ref(Crate[int], Region.NORTH).swap(1), int)
    assert_type(await node.ref(Crate[str], ("a", (1, b"b", uuid.uuid4()))).swap("a"), str)


class Ledger(DurableActor[int]):
    entries = stored_list(int | Region)
    sides = stored_dict(Literal["left", "right"], Region | None)
    totals = stored_dict(str, list[int])

    async def read(self) -> None:
        assert_type(await self.entries.get(0), int | Region)
        assert_type(await self.totals.get("a"), list[int] | None)
        await self.sides.set("left", None)
        async for side, region in self.sides.items():
            assert_type(side, Literal["left", "right"])
            assert_type(region, Region | None)


async def unions_and_literals(node: Node, client: Client) -> None:
    async with node.queue("jobs", int | Region).take() as job:
        assert_type(job, int | Region)
    async with node.topic("switches", Literal["on", "off"]).subscribe() as inbox:
        assert_type(await anext(inbox), Literal["on", "off"])
    assert_type(await node.dict("homes", str | Region).get("ann"), str | Region | None)
    await client.queue("jobs", int | Region).put(Region.NORTH)


class Adviser(DurableActor[int]):
    @handler(resumable=True, overlap="queue", keep=3600)
    async def answer(self, question: str) -> int:
        run = current_run()
        assert run is not None
        assert_type(await run.step("sleep", asyncio.sleep, 1, question, tries=2), str)
        return await self.context.step("count", len, question, timeout=5, retry_if=lambda error: 1.5)


class Checkout(DurableActor[int]):
    sessions = provided(async_sessionmaker[AsyncSession])
    pool = provided(AsyncConnectionPool[AsyncConnection[DictRow]])

    async def book(self) -> None:
        assert_type(await self.context.transaction(self.sessions), AsyncSession)
        assert_type(await self.context.transaction(self.pool), AsyncConnection[DictRow])
        assert_type(await self.context.transaction(FakeSession), FakeSession)


class FakeSession:
    async def commit(self) -> None: ...
    async def close(self) -> None: ...


async def handles(node: Node) -> None:
    run = await start(node.ref(Adviser, 1).answer, "Why?")
    assert_type(run, RunHandle[int])
    assert_type(await RunHandle(node.ref(Adviser, 1).answer, run.id).result(), int)


@job(name="typing.export", tries=3)
def export(tenant: str, *, pages: int = 1) -> str:
    if (running := current_job()) is not None:
        assert_type(running.enqueue(notify, running.attempt), str)
    return tenant * pages


@job
async def notify(user: int) -> bool:
    return user > 0


@job
def export_failed(error: str, tenant: str, *, pages: int = 1) -> None: ...


@job
async def alert(error: str, *args: object, **kwargs: object) -> None: ...


@job(on_failure=export_failed)
def guarded(tenant: str, *, pages: int = 1) -> str:
    return tenant * pages


@job(on_failure=export_failed.using(delay=5))
async def guarded_on_loop(tenant: str, *, pages: int = 1) -> int:
    running = current_job()
    return pages if running is None else running.tries


@job(on_failure=alert)
def alerting(user: int) -> bool:
    return user > 0


@job
def alert_untyped(error: str, *args: Any, **kwargs: Any) -> None: ...


@job(on_failure=alert_untyped)
def alerting_untyped(user: int) -> bool:
    return user > 0


async def jobs_with_on_failure(node: Node) -> None:
    await node.enqueue(alerting_untyped, 1)
    assert_type(await node.enqueue(guarded, "acme", pages=2), RunHandle[str])
    assert_type(await node.enqueue(guarded_on_loop, tenant="acme"), RunHandle[int])
    assert_type(await node.enqueue(alerting, user=1), RunHandle[bool])


async def jobs(node: Node, client: Client, blocking: BlockingClient, context: Context[Adviser]) -> None:
    assert_type(export("acme"), str)
    assert_type(await notify(1), bool)
    assert_type(await node.enqueue(export.using(delay=60), "acme", pages=2), RunHandle[str])
    assert_type(await client.enqueue(notify, 1), RunHandle[bool])
    assert_type(blocking.enqueue(export, "acme"), RunHandle[str])
    assert_type(send_with_django(export.using(delay=60), "acme", pages=2), str)
    assert_type(node.job_handle(notify, await node.send(FakeSession(), notify, 1)), RunHandle[bool])
    assert_type(await context.step("export", export, "acme"), str)
    assert_type(await context.step("notify", notify, 1), bool)
    await context.send(export, "acme")
    node.runs(export, "failed")


class Lens:
    def __init__(self, port: str) -> None:
        self.port = port

    def read(self, *, exposure: int) -> bytes:
        return bytes(exposure)

    def frames(self, count: int) -> Iterator[bytes]:
        yield bytes(count)


def port_of(lens: Lens) -> str:
    return lens.port


class Photographer(Actor):
    async def work(self) -> None:
        lens = await self.context.isolate(Lens, "usb", call_timeout=5, env={"GPU": "0"})
        assert_type(lens, Isolated[Lens])
        assert_type(await self.context.isolate(partial(Lens, port="usb")), Isolated[Lens])
        assert_type(await lens.call(Lens.read, exposure=10), bytes)
        assert_type(await lens.call(port_of), str)
        async for frame in lens.stream(Lens.frames, 3):
            assert_type(frame, bytes)
        assert_type(await self.context.tasks(slots=2).submit(port_of, Lens("usb")), str)
        assert_type(await self.context.tasks().map(port_of, [Lens("usb")]), list[str])


class Lounge(DurableActor[None], name="t.Lounge"):
    lines = stored_list(str, followed=True)

    async def look_around(self, node: Node) -> None:
        async with node.follow(self.context.me, Lounge.lines, after="", last=5) as lines:
            assert_type(await anext(lines), str)
            assert_type(lines.position, str)
        online = self.context.presence("lounges", Lounge)
        assert_type(online, Presence[Lounge])
        assert_type(await self.context.enter(online.enter(node.ref(Lounge, 1))), Present[Lounge])
        async with node.presence("users", str).enter("ann") as me, online.subscribe() as inbox:
            me.set("bob")
            assert_type(await anext(inbox), dict[str, Lounge | None])


def blocking_code() -> None:
    node = own_node()
    assert_type(node, OwnNode)
    counter = node.ref(Counter, "visits")
    assert_type(node.call(counter.add, 1), int)
    node.tell(counter.add, n=1)
    assert_type(node.enqueue(export, "acme"), RunHandle[str])
    assert_type(node.spawn(props(Counter), name="spawned"), Counter)
    assert_type(node.supervise(Shop), Shop)
    assert_type(node.lookup(Counter, "child", parent=node.lookup(Shop)), Counter | None)
    assert_type(node.call(node.queue("mails", str, tries=3).waiting), int)
    node.call(node.topic("news", str).publish, "hello")
    node.stop(counter)
    client: BlockingClient = node
    client.close()
