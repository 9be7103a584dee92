"""What blocking code can do with `own_node`, in real worker processes and threads."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import pickle
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, cast

import numpy
import psutil
import pytest
import pytest_asyncio

from ringcast import (
    Actor,
    CallCycle,
    CallTimeout,
    CodecError,
    Executor,
    Node,
    NodeStopped,
    Unreachable,
    connect,
    own_node,
    props,
    using,
)
from tests.unit.runtime.clients.workplace import (
    TENANT,
    Article,
    Notes,
    Office,
    Owner,
    blocking,
    new_node,
    run_in,
    square,
    until_open,
)
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.tasks.machines import script

pytestmark = pytest.mark.asyncio(loop_scope="class")

me = own_node()


@blocking
def use_messages(key: str) -> list[object]:
    notes = me.ref(Notes, key)
    me.tell(notes.add, "told")
    with pytest.raises(KeyError, match="no such note"):
        me.call(notes.fail)
    with pytest.raises(CallTimeout):
        me.call(using(notes, timeout=0.01).wait)
    for _ in me.stream(notes.count):
        break
    me.call(notes.add_to, me.ref(Notes, f"other {key}"), "passed on")
    large = numpy.arange(100_000)
    echoed = cast("Any", me.call(notes.echo, large))
    echoed += 1
    return [me.call(notes.add, line="asked"), list(me.stream(notes.count, 3)), bool((echoed == large + 1).all())]


@blocking
def use_stored_things(key: str) -> list[object]:
    article = me.ref(Article, key)
    me.call(article.put_on, key)
    run = me.start(article.order, 21)
    once = square.using(idempotency_key=key)
    first = me.enqueue(once, 7)
    assert me.enqueue(once, 7).id == first.id
    assert list(me.stream(run.follow)) == []
    me.call(me.queue(key, str, tries=2).put, "queued")
    me.call(me.topic(key, str).publish, "published")
    assert list(me.stream(me.queue(key, str, tries=2).failed)) == []
    while me.call(first.status) != "done":  # A plain job may only read the result of another that has ended.
        pass
    return [
        me.call(run.result),
        me.call(me.job_handle(square, first.id).result),
        [found.key for found in me.find(Article.by_shelf, key, limit=5)],
        me.count(Article.by_shelf, key),
        cast("Any", me.read(article)).shelf,
    ]


@blocking
def use_a_tree(name: str) -> list[object]:
    spawned = me.spawn(props(Notes), name)
    me.call(spawned.add, "spawned")
    office = me.supervise(Office, name)
    desk = me.lookup(Notes, "desk", parent=office)
    assert desk is not None
    found = [me.lookup(Notes, name), me.lookup(f"{Notes.__module__}:Notes", name), me.lookup(Office, name)]
    assert found == [spawned, spawned, office]
    seen: list[object] = [me.call(spawned.read), list(me.stream(desk.count, 2))]
    me.stop(spawned)
    me.stop(office)
    return [*seen, me.lookup(Notes, name), me.lookup(Office, name)]


@blocking
def misuse() -> None:
    notes: Any = me.ref(Notes, "misused")
    queue: Any = me.queue("misused", str)
    topic: Any = me.topic("misused", str)
    with pytest.raises(TypeError, match=r"count streams its reply: iterate over own_node\(\)\.stream"):
        me.call(notes.count)
    with pytest.raises(TypeError, match=r"read has one reply: use own_node\(\)\.call"):
        me.stream(notes.read)
    with pytest.raises(TypeError, match="uncalled"):
        me.call(notes.read())
    with pytest.raises(TypeError, match=r"own_node\(\)\.call\(handle\.put"):
        queue.put("tea")
    with pytest.raises(TypeError, match=r"own_node\(\)\.call\(handle\.put"):
        me.tell(queue.put, "tea")
    with pytest.raises(TypeError, match="can send only to an actor or a job"):
        me.send(None, queue.put, "tea")
    for use in (queue.take, topic.subscribe, lambda: me.call(queue.take), lambda: me.stream(topic.subscribe)):
        with pytest.raises(TypeError, match=r"cannot use (take|subscribe), which needs async code"):
            use()
    with pytest.raises(CodecError):
        me.call(notes.add, threading.Lock())
    with pytest.raises(RuntimeError, match=r"own_node\(\)\.call\("):
        asyncio.run(notes.read())
    assert me.call(notes.read) == []


@blocking
def tenants() -> list[str]:
    ask = me.ref(Notes, "tenants").tenant
    with ThreadPoolExecutor(1) as pool:
        return [me.call(ask), pool.submit(me.call, ask).result()]


@blocking
def call_the_owner() -> None:
    owner = me.ref(Owner, "owner")
    me.tell(owner.add, "told")
    with pytest.raises(CallCycle):
        me.call(owner.read)
    with ThreadPoolExecutor(1) as pool, pytest.raises(CallTimeout):
        pool.submit(me.call, using(owner, timeout=0.05).read).result()


@blocking
def call_from_many_threads() -> bool:
    notes = me.ref(Notes, "threads")
    # The short values are written by their callers, the next by the writer, and the longest go through files.
    values = [bytes([number]) * size for number in range(20) for size in (1, 50_000, 200_000)]
    with ThreadPoolExecutor(8) as pool:
        return list(pool.map(lambda value: me.call(notes.echo, value), values)) == values


def call_from_a_fork(results: Any) -> None:
    try:
        me.call(me.ref(Notes, "fork").read)
    except (RuntimeError, NodeStopped) as error:
        results.put(str(error))


@blocking
def errors_of_subprocesses() -> list[str]:
    me.call(me.ref(Notes, "fork").read)
    forking = multiprocessing.get_context("fork")
    results = forking.SimpleQueue()
    child = forking.Process(target=call_from_a_fork, args=(results,))
    child.start()
    child.join()
    program = "import ringcast; node = ringcast.own_node(); node.call(node.ref('Notes', 1).read)"
    spawned = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    return [results.get(), spawned.stderr]


def sockets_and_threads() -> tuple[int, int]:
    """Return the number of open descriptors, or 0 on Windows, and the number of threads."""
    return (0 if sys.platform == "win32" else psutil.Process().num_fds()), threading.active_count()


@pytest_asyncio.fixture(scope="class", loop_scope="class")
async def node() -> AsyncIterator[Node]:
    """Yield the node that the tests of a class share, with its worker processes."""
    async with new_node(task_slots=2) as node:
        yield node


# The processes of jobs and of isolated objects run the same code.
@pytest.mark.parametrize("place", [pytest.param("job", marks=pytest.mark.slow), "task", "object", "thread"])
class TestEveryPlace:
    async def test_asks_tells_and_streams(self, node: Node, place: str) -> None:
        assert await run_in(place, node, use_messages, place) == [2, [0, 1, 2], True]
        assert await node.ref(Notes, place).read() == ["told", "asked"]
        assert await node.ref(Notes, f"other {place}").read() == ["passed on"]
        await until_open(node.ref(Notes, place), waits=0, streams=0)

    async def test_runs_jobs_queues_topics_and_indexes(self, node: Node, place: str) -> None:
        async with node.topic(place, str).subscribe() as inbox:
            assert await run_in(place, node, use_stored_things, place) == [42, 49, [place], 1, place]
            assert await anext(inbox) == "published"
        async with node.queue(place, str, tries=2).take() as item:
            assert item == "queued"

    async def test_spawn_supervise_lookup_and_stop(self, node: Node, place: str) -> None:
        assert await run_in(place, node, use_a_tree, f"tree of {place}") == [["spawned"], [0, 1], None, None]

    async def test_a_misuse_says_what_to_write(self, node: Node, place: str) -> None:
        await run_in(place, node, misuse)

    async def test_threads_share_the_client(self, node: Node, place: str) -> None:
        assert await run_in(place, node, call_from_many_threads)

    async def test_only_the_thread_that_is_waited_for_has_carried_variables(self, node: Node, place: str) -> None:
        token = TENANT.set("acme")
        try:
            seen = await run_in(place, node, tenants)
        finally:
            TENANT.reset(token)
        inherits_context = place == "thread" and getattr(sys.flags, "thread_inherit_context", False)
        assert seen == ["acme", "acme" if inherits_context else "nobody"]


def report_progress(progress: Notes, number: int) -> None:
    own_node().tell(progress.add, number)


def pull_and_push(server: Notes) -> None:
    parameters = own_node().call(server.read)
    own_node().call(server.add, len(parameters))


def wait_at(gate: Notes) -> str:
    return own_node().call(gate.wait)


def try_until_stopped(judge: Notes) -> int:
    epochs = 0
    while own_node().call(judge.add, "loss") < 3:
        epochs += 1
    return epochs


def ask_the_model(model: Notes, number: int) -> object:
    return own_node().call(model.echo, number)


@blocking
def start_a_callback_thread() -> None:
    threading.Timer(0.01, me.tell, [me.ref(Owner, "owner").add, "event"]).start()


@pytest.mark.slow
class TestPatterns:
    """The usual patterns of Ray and Celery. Rooms and Django's tasks have programs in their guides."""

    async def test_tasks_report_their_progress_before_their_results(self, node: Node) -> None:
        progress = node.ref(Notes, "progress")
        await asyncio.gather(*(node.submit(report_progress, progress, number) for number in range(10)))
        assert sorted(cast("list[int]", await progress.read())) == list(range(10))

    async def test_tasks_pull_and_push_parameters(self, node: Node) -> None:
        server = await node.spawn(props(Notes))
        for _ in range(3):
            await node.submit(pull_and_push, server)
        assert await server.read() == [0, 1, 2]

    async def test_tasks_wait_at_a_gate(self, node: Node) -> None:
        gate = node.ref(Notes, "gate")
        waiting = [node.submit(wait_at, gate) for _ in range(2)]
        await until_open(gate, waits=2, streams=0)
        await gate.open_gate()
        assert await asyncio.gather(*waiting) == ["open", "open"]

    async def test_a_trial_asks_whether_to_stop(self, node: Node) -> None:
        assert await node.submit(try_until_stopped, node.ref(Notes, "judge")) == 2

    async def test_tasks_call_a_pool(self, node: Node) -> None:
        model = await node.pool(props(Notes), size=2)
        assert await asyncio.gather(*(node.submit(ask_the_model, model, number) for number in range(4))) == [0, 1, 2, 3]

    async def test_a_drivers_thread_tells_its_owner_between_calls(self, node: Node) -> None:
        await run_in("object", node, start_a_callback_thread)
        while "event" not in await node.ref(Owner, "owner").read():  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    async def test_an_object_can_tell_its_waiting_owner_but_not_ask_it(self, node: Node) -> None:
        await run_in("object", node, call_the_owner)
        assert "told" in await node.ref(Owner, "owner").read()

    async def test_a_notebooks_classes_and_global_client_reach_its_tasks(self, node: Node) -> None:
        cell = script(
            "import dataclasses, ringcast\n"
            "client = ringcast.own_node()\n"
            "@dataclasses.dataclass\n"
            "class Point:\n"
            "    x: int\n"
            "class Shifter(ringcast.Actor):\n"
            "    async def shift(self, point):\n"
            "        return Point(point.x + 1)\n"
            "def work():\n"
            "    spawned = client.spawn(ringcast.props(Shifter), 'shifter')\n"
            "    assert client.lookup(Shifter, 'shifter') == spawned\n"
            "    point = client.call(client.ref(Shifter, 1).shift, client.call(spawned.shift, Point(1)))\n"
            "    return point == Point(3), client.ref(Shifter, 1)\n"
        )
        assert await node.submit(cell["work"]) == (True, node.ref(cell["Shifter"], 1))


def yield_items() -> Iterator[int]:
    yield 1


def await_in_a_new_loop(notes: Notes) -> object:
    return asyncio.run(notes.read())


def call_through_a_client(address: str, cluster: str, notes: Notes) -> object:
    with connect(address, cluster=cluster) as client:
        return client.call(notes.read)


def call_without_the_client(notes: Notes) -> None:
    notes.add("lost").close()


class TestFirstAttempts:
    """What a user tries before having read of `own_node` fails with an error that names it."""

    async def test_awaiting_a_ref_in_a_task(self, node: Node) -> None:
        with pytest.raises(RuntimeError, match=r"own_node\(\)"):
            await node.submit(await_in_a_new_loop, node.ref(Notes, 1))

    async def test_awaiting_a_ref_in_a_thread(self, node: Node) -> None:
        with pytest.raises(RuntimeError, match=r"own_node\(\)"):
            await asyncio.to_thread(await_in_a_new_loop, node.ref(Notes, 1))

    async def test_awaiting_a_ref_of_a_node_that_a_worker_has_only_imported(self, node: Node) -> None:
        with pytest.raises(NodeStopped, match=r"has not started.*own_node\(\)"):
            await node.submit(lambda: await_in_a_new_loop(new_node().ref(Notes, 1)))

    async def test_passing_the_node_to_a_task(self, node: Node) -> None:
        with pytest.raises(CodecError, match=r"own_node\(\)"):
            await node.submit(print, node)

    async def test_a_task_that_is_a_generator(self, node: Node) -> None:
        with pytest.raises(CodecError, match=r"generator.*own_node\(\)"):
            await node.submit(yield_items)

    async def test_calling_a_pool_through_a_client(self, node: Node) -> None:
        pool = await node.pool(props(Notes), size=1)
        with pytest.raises(Unreachable, match=r"cannot call a pool.*own_node\(\)"):
            await node.submit(call_through_a_client, node.address, node.cluster, pool)

    async def test_a_bare_call_in_a_task_still_does_nothing(self, node: Node) -> None:
        await node.submit(call_without_the_client, node.ref(Notes, "bare"))
        assert await node.ref(Notes, "bare").read() == []

    async def test_a_call_on_the_nodes_loop_is_refused(self, node: Node) -> None:
        with pytest.raises(RuntimeError, match="would block the event loop"):
            me.call(me.ref(Notes, 1).read)

    @pytest.mark.slow
    @pytest.mark.skipif(not hasattr(os, "fork"), reason="it forks")
    async def test_a_workers_subprocesses_have_no_node(self, node: Node) -> None:
        forked, spawned = await run_in("task", node, errors_of_subprocesses)
        assert "a process that a worker has forked" in forked
        assert "own_node() has found no node" in spawned


class Delegator(Actor):
    async def note_in_a_thread(self) -> None:
        await asyncio.to_thread(me.call, me.ref(Notes, 1).add, "from a thread")


class TestOtherNodes:
    @pytest.mark.slow
    async def test_a_worker_gets_its_socket_and_threads_only_with_its_first_call(self) -> None:
        async with new_node(task_slots=1) as node:
            files, threads = await node.submit(sockets_and_threads)
            assert threads == 2
            await node.submit(report_progress, node.ref(Notes, 1), 1)
            files_after, threads_after = await node.submit(sockets_and_threads)
        assert threads_after == 4
        assert files_after - files == (0 if sys.platform == "win32" else 1)

    @pytest.mark.parametrize("option", ["inline_jobs", pytest.param("preload_jobs", marks=pytest.mark.slow)])
    async def test_the_other_ways_to_run_a_job(self, option: str) -> None:
        async with new_node(**{option: True}) as node:
            assert await run_in("job", node, use_messages, "job") == [2, [0, 1, 2], True]
            assert node._parts.workers.job_workers.preload_refusal is None

    async def test_a_program_without_asyncio_runs_a_tree(self) -> None:
        def program() -> list[object]:
            with Executor(cluster=new_cluster(), discovery=[]):
                return use_a_tree("tree")

        assert await asyncio.to_thread(program) == [["spawned"], [0, 1], None, None]

    async def test_among_two_nodes_a_handlers_thread_uses_that_of_its_handler(self) -> None:
        async with new_node() as first, new_node() as second:
            await second.ref(Delegator, 1).note_in_a_thread()
            assert [await node.ref(Notes, 1).read() for node in (first, second)] == [[], ["from a thread"]]

    async def test_a_thread_needs_exactly_one_node(self) -> None:
        read = me.ref(Notes, 1).read
        with pytest.raises(NodeStopped, match="has found no node"):
            await asyncio.to_thread(me.call, read)
        async with new_node(), new_node():
            with pytest.raises(RuntimeError, match="which of the 2 nodes"):
                await asyncio.to_thread(me.call, read)

    async def test_the_client_needs_no_closing_and_can_be_pickled(self) -> None:
        with own_node() as client:
            assert pickle.loads(pickle.dumps(client)) is client
        async with new_node():
            assert await asyncio.to_thread(client.call, client.ref(Notes, 1).read) == []
        assert repr(client) == "ringcast.own_node()"
        assert repr(client.queue("mails")) == "<queue 'mails' of own_node()>"
