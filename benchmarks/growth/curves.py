"""The workloads of ``python -m benchmarks growth``. Each prepares `size` items and measures one block."""

import asyncio
import os
import random
import time
import uuid
from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest import mock

from ringcast import (
    Actor,
    At,
    Backoff,
    ChildSpec,
    DurableActor,
    Node,
    NodeConfig,
    OneForAll,
    RestForOne,
    Seeds,
    Supervisor,
    handler,
    props,
    submit,
    tell,
    using,
)
from ringcast.runtime.activation.messages import idempotency
from ringcast.runtime.stores import Claim, MemoryStore, Reply, Write
from ringcast.runtime.stores.sqlite.store import SQLiteStore

Measure = Callable[[int], AbstractAsyncContextManager[None]]
Workload = Callable[[int, Measure], Coroutine[Any, Any, None]]

SAMPLES = 50
"""The number of operations measured where `size` is the number of bystanders."""
LIMIT = 600.0
"""Seconds after which a workload gives up waiting."""
AT_ONCE = Backoff(first=0.001, limit=0.001)


@dataclass(frozen=True)
class Curve:
    """A workload, and what is expected of it.

    Attributes:
        run: The workload.
        is_sliced: Whether the node sets the pace. Otherwise the workload itself starts everything in one step.
        collects: Whether the garbage collector runs. Its pauses would hide the steps of the other curves.
        largest: The largest size.
        is_quick: Whether ``--quick`` includes the curve without being asked to.
    """

    run: Workload
    is_sliced: bool = False
    collects: bool = False
    largest: int = 100_000
    is_quick: bool = True


class Countdown:
    """Lets a workload wait for events in its actors. Polling would be measured too."""

    def __init__(self) -> None:
        self.expect(0)

    def expect(self, count: int) -> None:
        self._left, self._done = count, asyncio.Event()

    def tick(self) -> None:
        self._left -= 1
        if self._left == 0:
            self._done.set()

    async def wait(self) -> None:
        await asyncio.wait_for(self._done.wait(), LIMIT)


events = Countdown()


class Plain(Actor):
    async def ping(self) -> None:
        pass


class Relay(Plain):
    async def ask(self, other: Plain) -> None:
        await other.ping()


class Polite(Plain):
    async def on_stop(self, reason: str) -> None:
        events.tick()


class Device(Plain):
    async def on_start(self) -> None:
        self._listener = asyncio.create_task(asyncio.Event().wait())
        events.tick()

    async def trip(self) -> None:
        raise RuntimeError("tripped")


class House(Supervisor, supervision=OneForAll(backoff=AT_ONCE)):
    def __init__(self, size: int) -> None:
        self._size = size

    def children(self) -> Sequence[ChildSpec]:
        return [ChildSpec(props(Device), name=str(number)) for number in range(self._size)]


class Chain(House, supervision=RestForOne(max_restarts=2 * SAMPLES, backoff=AT_ONCE)):
    pass


class Desk(Plain):
    def __init__(self) -> None:
        self._news = asyncio.Event()

    @handler(cancellable=True)
    async def work(self) -> None:
        await self._news.wait()

    @handler(read_only=True)
    async def poll(self) -> None:
        events.tick()
        await self._news.wait()

    @handler(read_only=True)
    async def publish(self) -> None:
        self._news.set()

    @handler(read_only=True)
    async def feed(self) -> AsyncGenerator[int]:
        yield 0
        await asyncio.Future[None]()  # a shared `asyncio.Event` would search its waiters for each that is cancelled


class WideDesk(Desk, mailbox=100_000):
    pass


class Account(DurableActor[dict[str, int]], name="growth.Account"):
    async def plan(self, name: str, when: float) -> None:
        await self.context.remind(name, At(when), self.book)

    async def book(self) -> None:
        events.tick()

    async def fill(self, size: int) -> None:
        self.state.update((str(number), number) for number in range(size))

    async def size(self) -> int:
        return len(self.state)


def a_node(**options: Any) -> Node:
    defaults: dict[str, Any] = {"cluster": f"growth-{uuid.uuid4().hex[:8]}", "discovery": [], "store": "memory:"}
    return Node(config=NodeConfig(ask_timeout=LIMIT, drain_timeout=LIMIT), **defaults | options)


def a_caller(node: Node) -> Node:
    return a_node(cluster=node.cluster, discovery=[Seeds([node.address])], hosts=[], store=None)


async def activate(node: Node, cls: type[Plain], keys: range) -> None:
    for key in keys:
        await node.ref(cls, key).ping()


async def owned_by(owner: Node, caller: Node) -> Relay:
    refs = [caller.ref(Relay, key) for key in range(SAMPLES)]
    found, *_ = [ref for ref in refs if (await caller.locate(ref)).id == owner.id]
    return found


async def a_tree(node: Node, cls: type[House], size: int) -> House:
    events.expect(size)
    tree = await node.spawn(props(cls, size))
    await events.wait()
    return tree


async def open_streams(node: Node, size: int) -> list[AsyncGenerator[int]]:
    streams = [node.ref(Desk, 0).feed() for _ in range(size)]
    for stream in streams:
        await anext(stream)
    return streams


def failed(call: asyncio.Task[None]) -> None:
    call.exception()
    events.tick()


async def new_actors(size: int, measure: Measure) -> None:
    """Activate keyed actors, with the garbage collector running."""
    async with a_node() as node, measure(size):
        await activate(node, Plain, range(size))


async def spawn(size: int, measure: Measure) -> None:
    """Start a supervisor with its children."""
    async with a_node() as node, measure(size):
        await a_tree(node, House, size)


async def spawn_on_two(size: int, measure: Measure) -> None:
    """Start a supervisor's children on two nodes that share the event loop."""
    store = MemoryStore()
    async with (
        a_node(store=store) as node,
        a_node(cluster=node.cluster, discovery=[Seeds([node.address])], store=store),
    ):
        await a_tree(node, House, SAMPLES)  # connects the nodes
        async with measure(size):
            await a_tree(node, House, size)


async def stop(size: int, measure: Measure) -> None:
    """Stop spawned actors at once."""
    async with a_node() as node:
        refs = [await node.spawn(props(Plain)) for _ in range(size)]
        async with measure(size):
            await asyncio.gather(*map(node.stop, refs))


async def restart_all(size: int, measure: Measure) -> None:
    """Restart the children of a OneForAll supervisor, each of which has a task."""
    async with a_node() as node:
        device = await (await a_tree(node, House, size)).child("0")
        events.expect(size)
        async with measure(size):
            await tell(device.trip)
            await events.wait()


async def stop_tree(size: int, measure: Measure) -> None:
    """Stop a supervisor with its children."""
    async with a_node() as node:
        tree = await a_tree(node, House, size)
        async with measure(size):
            await node.stop(tree)


async def copy_rows(size: int, measure: Measure) -> None:
    """Copy a tree's registry rows to a node that joins on another thread."""
    store = MemoryStore()

    async def visit(name: str) -> None:
        async with a_node(cluster=node.cluster, discovery=[Seeds([node.address])], store=store) as other:
            tree = await other.spawn(props(House, 0), "tree")
            await tree.add_child(ChildSpec(props(Plain), name))  # returns once both nodes have all rows

    async with a_node(store=store) as node:
        events.expect(size)
        await node.spawn(props(House, size), "tree")
        await events.wait()
        await asyncio.to_thread(asyncio.run, visit("first"))  # imports and caches
        async with measure(size):
            await asyncio.to_thread(asyncio.run, visit("second"))


async def one_child(size: int, measure: Measure) -> None:
    """Find, restart and remove the last child of a RestForOne supervisor."""
    async with a_node() as node:
        chain = await a_tree(node, Chain, size)
        await chain.remove_child("0")
        async with measure(SAMPLES):
            for name in map(str, reversed(range(size - SAMPLES, size))):
                events.expect(1)
                await tell((await chain.child(name)).trip)
                await events.wait()
                await chain.remove_child(name)


async def leave(size: int, measure: Measure) -> None:
    """Leave with actors that have `on_stop`."""
    async with a_node() as node:
        await activate(node, Polite, range(size))
        events.expect(size)
        async with measure(size):
            leaving = asyncio.create_task(node.leave())
            await events.wait()
        await leaving


async def join(size: int, measure: Measure) -> None:
    """Hand half of the keyed actors to a node that joins on another thread."""

    store = MemoryStore()

    async def visit() -> None:
        async with a_node(cluster=node.cluster, discovery=[Seeds([node.address])], store=store) as other:
            await activate(other, Plain, range(SAMPLES))  # answered when their partitions are handed over

    async with a_node(store=store) as node:
        await asyncio.to_thread(asyncio.run, visit())  # imports and caches
        await activate(node, Plain, range(size))
        async with measure(size):
            await asyncio.to_thread(asyncio.run, visit())


async def fence(size: int, measure: Measure) -> None:
    """End keyed actors that have `on_stop`, because their node starts over as it does when declared lost."""
    async with a_node() as node:
        await activate(node, Polite, range(size))
        events.expect(size)
        async with measure(size):
            node._membership.dissolve("a benchmark fences its node")
            await events.wait()
        await node.ref(Plain, 0).ping()


async def fence_spawned(size: int, measure: Measure) -> None:
    """End spawned actors that have `on_stop`; compare with fence."""
    async with a_node() as node:
        for _ in range(size):
            await node.spawn(props(Polite))
        events.expect(size)
        async with measure(size):
            node._membership.dissolve("a benchmark fences its node")
            await events.wait()
        await node.ref(Plain, 0).ping()


async def fence_tree(size: int, measure: Measure) -> None:
    """End a supervisor and its children, each of which has a task; compare with fence."""
    async with a_node() as node:
        await a_tree(node, House, size)
        await node.ref(Polite, 0).ping()
        events.expect(1)
        async with measure(size):
            node._membership.dissolve("a benchmark fences its node")
            await events.wait()
            await node.ref(Plain, 0).ping()


async def refuse(size: int, measure: Measure) -> None:
    """Fail the calls that wait for a spawned actor when it is stopped."""
    async with a_node() as node:
        desk = await node.spawn(props(Desk))
        await desk.ping()
        work = submit(desk.work)
        events.expect(size)
        for _ in range(size):
            submit(desk.ping).add_done_callback(failed)
        stopping = asyncio.create_task(node.stop(desk))
        async with measure(size):
            work.cancel()
            await events.wait()
        await stopping


async def beside_streams(size: int, measure: Measure) -> None:
    """Stop an actor while another has open streams."""
    async with a_node() as node:
        streams = await open_streams(node, size)
        refs = [await node.spawn(props(Plain)) for _ in range(SAMPLES)]
        async with measure(SAMPLES):
            for ref in refs:
                await node.stop(ref)
        for stream in streams:
            await stream.aclose()


async def beside_finished(size: int, measure: Measure) -> None:
    """Stop an actor while the application keeps finished tasks."""
    async with a_node() as node:
        finished, _ = await asyncio.wait([asyncio.create_task(asyncio.sleep(0)) for _ in range(size)])
        refs = [await node.spawn(props(Plain)) for _ in range(SAMPLES)]
        async with measure(SAMPLES):
            for ref in refs:
                await node.stop(ref)
        finished.clear()


async def close_streams(size: int, measure: Measure) -> None:
    """Close one actor's streams in random order, and call it after each."""
    async with a_node() as node:
        streams = random.Random(1).sample(await open_streams(node, size), size)
        async with measure(size):
            for stream in streams:
                await stream.aclose()
                await node.ref(Desk, 0).ping()


async def long_poll(size: int, measure: Measure) -> None:
    """Answer the `read_only` calls that wait at one actor."""
    async with a_node() as node:
        desk = node.ref(Desk, 0)
        events.expect(size)
        calls = [submit(desk.poll) for _ in range(size)]
        await events.wait()
        async with measure(size):
            await desk.publish()
            await asyncio.gather(*calls)


async def cancel(size: int, measure: Measure, cls: type[Desk] = Desk) -> None:
    """Cancel, in random order, the calls that wait for a busy actor."""
    async with a_node() as node:
        desk = node.ref(cls, 0)
        work = submit(desk.work)
        calls = random.Random(1).sample([submit(desk.ping) for _ in range(size)], size)
        async with measure(size):
            for call in calls:
                call.cancel()
            await asyncio.wait(calls)
        work.cancel()


async def cancel_queued(size: int, measure: Measure) -> None:
    """Cancel waiting calls in a mailbox that has room for all of them."""
    await cancel(size, measure, WideDesk)


async def expire(size: int, measure: Measure) -> None:
    """Time out the calls that wait for a busy actor."""
    async with a_node() as node:
        work = submit(node.ref(Desk, 0).work)
        desk = using(node.ref(Desk, 0), timeout=0.2 + size / 15_000)
        events.expect(size)
        for _ in range(size):
            submit(desk.ping).add_done_callback(failed)
        async with measure(size):
            await events.wait()
        work.cancel()


async def close_link(size: int, measure: Measure) -> None:
    """Fail the calls that are pending on a connection when it closes."""
    async with a_node() as node, a_caller(node) as caller:
        desks = range(size // SAMPLES)
        await activate(caller, Desk, desks)
        work = [submit(node.ref(Desk, key).work) for key in desks]
        events.expect(size)
        for key in desks:
            for _ in range(SAMPLES):
                submit(caller.ref(Desk, key).ping).add_done_callback(failed)
            await caller.ref(Plain, 0).ping()
        link = caller._parts.peers.links[node.id]
        assert link.connection is not None
        async with measure(size):
            link.down(link.connection, "a benchmark closes it")
            await events.wait()
        for call in work:
            call.cancel()


async def hold_link(size: int, measure: Measure) -> None:
    """Hold back and release a link, as a full send buffer does, while it has routes to many idle actors."""
    async with a_node() as node, a_caller(node) as caller:
        await activate(caller, Plain, range(size))
        link = caller._parts.peers.links[node.id]
        link.hold_back("benchmark", True)  # the first hold visits every route that was used before it
        async with measure(SAMPLES):
            for _ in range(SAMPLES):
                link.hold_back("benchmark", False)
                await caller.ref(Plain, 0).ping()
                link.hold_back("benchmark", True)
        link.hold_back("benchmark", False)


async def pass_held(size: int, measure: Measure) -> None:
    """Send the asks of turns past the application's calls that wait on a link that is held back."""
    store = MemoryStore()
    async with (
        a_node(store=store) as node,
        a_node(cluster=node.cluster, discovery=[Seeds([node.address])], store=store) as caller,
    ):
        relay, remote = await owned_by(caller, caller), await owned_by(node, caller)
        await relay.ask(remote)
        link = caller._parts.peers.links[node.id]
        link.hold_back("benchmark", True)
        waiting = [submit(remote.ping) for _ in range(size)]
        async with measure(SAMPLES):
            for _ in range(SAMPLES):
                await relay.ask(remote)
        link.hold_back("benchmark", False)
        await asyncio.gather(*waiting)


async def keyed_calls(size: int, measure: Measure) -> None:
    """Queue calls with idempotency keys at a busy actor that remembers no more than it has pending."""
    async with a_node() as node:
        desk = node.ref(Desk, 0)

        def ask(count: int) -> list[asyncio.Task[None]]:
            return [submit(using(desk, idempotency_key=uuid.uuid4().hex).ping) for _ in range(count)]

        work, calls = submit(desk.work), ask(size)
        with mock.patch.object(idempotency, "REMEMBERED_MAX", size):
            async with measure(size // 2):
                calls += ask(size // 2)
        work.cancel()
        await asyncio.gather(*calls)


async def publishers(size: int, measure: Measure) -> None:
    """Read the messages of tasks that all wait to publish to one full inbox."""
    async with a_node() as node:
        topic = node.topic("news", int)
        async with topic.subscribe(buffer=10, when_full="wait") as inbox:
            tasks = [asyncio.create_task(topic.publish(number)) for number in range(size + 1)]
            await anext(inbox)
            async with measure(size):
                for _ in range(size):
                    await anext(inbox)
            await asyncio.gather(*tasks)


async def subscribers(size: int, measure: Measure) -> None:
    """Subscribe to a topic and unsubscribe, beside other subscribers for which publishers wait."""
    async with a_node() as node, AsyncExitStack() as others:
        topic = node.topic("news", int)
        for _ in range(size):
            await others.enter_async_context(topic.subscribe(when_full="wait"))
        async with measure(SAMPLES):
            for _ in range(SAMPLES):
                async with topic.subscribe(when_full="wait"):
                    pass


async def bare_gather(size: int, measure: Measure) -> None:
    """Gather coroutines that yield once; compare with stop."""
    async with measure(size):
        await asyncio.gather(*(asyncio.sleep(0) for _ in range(size)))


async def bare_wake(size: int, measure: Measure) -> None:
    """Wake the tasks that wait for one event, each awaited by another; compare with long-poll."""
    news = asyncio.Event()
    calls = [asyncio.create_task(asyncio.wait_for(asyncio.create_task(news.wait()), None)) for _ in range(size)]
    async with measure(size):
        news.set()
        await asyncio.gather(*calls)


async def bare_cancel(size: int, measure: Measure) -> None:
    """Cancel waiting tasks in random order; compare with cancel."""
    calls = [asyncio.create_task(asyncio.wait_for(asyncio.Future[None](), None)) for _ in range(size)]
    random.Random(1).shuffle(calls)
    async with measure(size):
        for call in calls:
            call.cancel()
        await asyncio.wait(calls)


async def reminders_due(size: int, measure: Measure) -> None:
    """Fire the overdue reminders of stored actors."""
    with TemporaryDirectory() as folder:
        options = {"cluster": "growth-reminders", "store": f"sqlite:///{folder}/state.db"}
        due, margin = 0.0, 0.25 + size / 4000
        while time.time() > due:  # none may fire before the measurement; a busy machine needs a larger margin
            margin *= 2
            async with a_node(**options) as node:
                due = time.time() + margin
                for start in range(0, size, 100):
                    await asyncio.gather(*(node.ref(Account, start + key).plan("due", due) for key in range(100)))
        events.expect(size)
        await asyncio.sleep(due - time.time())
        node = a_node(**options)
        async with measure(size):
            await node.start()
            await events.wait()
        await node.leave()


async def reminders_of_one(size: int, measure: Measure) -> None:
    """Give one durable actor its reminders, one call for each."""
    async with a_node() as node, measure(size):
        for number in range(size):
            await node.ref(Account, 0).plan(str(number), time.time() + 86_400)


async def large_state(size: int, measure: Measure) -> None:
    """Call a durable actor without changing its state, a dict. The cost is per call and entry."""
    async with a_node() as node:
        account = node.ref(Account, 0)
        await account.fill(size)
        await account.size()
        async with measure(SAMPLES * size):
            for _ in range(SAMPLES):
                await account.size()


async def prune(size: int, measure: Measure) -> None:
    """Delete expired idempotency replies from SQLite."""
    with TemporaryDirectory() as folder:
        store = SQLiteStore(Path(folder, "state.db"))
        await store.open()
        claimed = await store.claim(Claim("row", "lineage", 1, "node"))
        assert claimed is not None
        replies = tuple(Reply(f"call {number}", b"reply", 1.0) for number in range(size))
        await store.write(Write("row", claimed.ver, os.urandom(16), 0, b"state", None, replies))
        async with measure(size):
            assert await store.prune(time.time()) == size
        await store.close()


async def classes(size: int, measure: Measure) -> None:
    """Use each of many actor classes for the first time."""
    names = [f"Table{number}" for number in range(size - 20)]  # a node hosts at most 10,000, with those above
    globals().update({name: type(name, (Plain,), {"__module__": __name__}) for name in names})
    async with a_node() as node, a_caller(node) as caller:
        await caller.ref(Plain, 0).ping()
        async with measure(SAMPLES):
            for name in names[-SAMPLES:]:
                await caller.ref(globals()[name], 0).ping()
    for name in names:
        del globals()[name]


CURVES = {
    "activate": Curve(new_actors, collects=True),
    "spawn": Curve(spawn),
    "spawn-on-two": Curve(spawn_on_two, is_quick=False),
    "stop": Curve(stop),
    "restart-all": Curve(restart_all, is_sliced=True),
    "stop-tree": Curve(stop_tree, is_sliced=True, is_quick=False),
    "copy-rows": Curve(copy_rows, is_sliced=True, is_quick=False),
    "one-child": Curve(one_child, is_sliced=True),
    "leave": Curve(leave, is_sliced=True),
    "join": Curve(join, is_sliced=True),
    "fence": Curve(fence, is_sliced=True),
    "fence-spawned": Curve(fence_spawned, is_sliced=True),
    "fence-tree": Curve(fence_tree, is_sliced=True, is_quick=False),
    "refuse": Curve(refuse, is_sliced=True),
    "streams": Curve(beside_streams, is_sliced=True),
    "finished": Curve(beside_finished, is_sliced=True, is_quick=False),
    "close-streams": Curve(close_streams, is_sliced=True),
    "long-poll": Curve(long_poll),
    "cancel": Curve(cancel),
    "cancel-queued": Curve(cancel_queued),
    "expire": Curve(expire, is_sliced=True, is_quick=False),
    "close-link": Curve(close_link, largest=10_000, is_quick=False),
    "hold-link": Curve(hold_link, is_sliced=True),
    "pass-held": Curve(pass_held, is_sliced=True, is_quick=False),
    "keyed-calls": Curve(keyed_calls),
    "publishers": Curve(publishers, is_sliced=True),
    "subscribers": Curve(subscribers),
    "bare-gather": Curve(bare_gather, is_quick=False),
    "bare-wake": Curve(bare_wake, is_quick=False),
    "bare-cancel": Curve(bare_cancel, is_quick=False),
    "reminders-due": Curve(reminders_due, is_sliced=True),
    "reminders": Curve(reminders_of_one),
    "large-state": Curve(large_state),
    "prune": Curve(prune, is_sliced=True, is_quick=False),
    "classes": Curve(classes, largest=10_000),
}
