"""`connect`: calls from threads without an event loop."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, assert_type

import pytest

from ringcast import (
    Actor,
    BlockingClient,
    CallTimeout,
    ConfigError,
    Dns,
    Executor,
    Node,
    NodeStopped,
    NotAllowed,
    Unreachable,
    connect,
    handler,
    using,
)
from ringcast.security.credential import issue
from ringcast.security.secret import Secret, find_secret
from tests.unit.runtime.places import new_cluster

ROOT = Path(__file__).parents[4]
began, ended = threading.Event(), threading.Event()
request_id = contextvars.ContextVar("request_id", default="none")


@dataclass
class Mail:
    to: str


class Cart(Actor, expose=True):
    def __init__(self) -> None:
        self.items: list[str] = []

    async def add(self, item: str, *, times: int = 1) -> int:
        self.items += [item] * times
        return len(self.items)

    async def take(self, item: str) -> None:
        self.items.remove(item)

    async def me(self) -> Cart:
        me: Cart = self.context.me
        return me

    async def request(self) -> str:
        return request_id.get()

    async def requests(self) -> AsyncIterator[str]:
        yield request_id.get()

    async def each(self) -> AsyncIterator[str]:
        for item in self.items:
            yield item

    async def endless(self) -> AsyncIterator[int]:
        try:
            while True:
                yield 1
        finally:
            ended.set()

    @handler(cancellable=True)
    async def wait(self) -> None:
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    @handler(expose=False)
    async def wipe(self) -> None: ...


@pytest.fixture
def node() -> Iterator[Node]:
    """Run a node on another thread."""
    began.clear()
    ended.clear()
    with Executor(cluster=new_cluster(), discovery=[], store="memory:", carry=[request_id]) as running:
        yield running.node


@pytest.fixture
def shop(node: Node) -> Iterator[BlockingClient]:
    with connect(node.address, cluster=node.cluster) as client:
        yield client


def test_asks_tells_and_streams(shop: BlockingClient) -> None:
    cart = shop.ref(Cart, "ann")
    assert repr(shop) == "<BlockingClient local, not connected>"
    assert assert_type(shop.call(cart.add, "tea", times=2), int) == 2
    shop.tell(cart.add, "milk")
    assert [assert_type(item, str) for item in shop.stream(cart.each)] == ["tea", "tea", "milk"]
    for same in (shop.call(cart.me), pickle.loads(pickle.dumps(cart)), shop.ref(f"{__name__}:Cart", "ann")):
        assert shop.call(same.add, "jam", times=0) == 3
    once = using(cart, idempotency_key="order 1")
    assert shop.call(once.add, "jam") == shop.call(once.add, "jam") == 4
    assert "connected to node" in repr(shop)


def test_errors_arrive_as_they_do_in_async_code(shop: BlockingClient) -> None:
    cart = shop.ref(Cart, "ann")
    with pytest.raises(ValueError, match="not in list"):
        shop.call(cart.take, "tea")
    with pytest.raises(NotAllowed):
        shop.call(cart.wipe)
    with pytest.raises(CallTimeout):
        shop.call(using(cart, timeout=0.05).wait)


def test_wrong_use_says_what_is_right(shop: BlockingClient) -> None:
    cart: Any = shop.ref(Cart, "ann")
    with pytest.raises(TypeError, match="uncalled"):
        shop.call(cart.add("tea"))
    with pytest.raises(TypeError, match=r"iterate over client\.stream\(ref\.each"):
        shop.call(cart.each)
    with pytest.raises(TypeError, match=r"use client\.call\(ref\.add"):
        shop.stream(cart.add, "tea")
    with pytest.raises(TypeError, match="takes a message of a ref"):
        shop.call([].append, 1)  # type: ignore[arg-type]
    with pytest.raises(NodeStopped, match=r"client\.call\(cart\.add"):
        asyncio.run(cart.add("tea"))
    with pytest.raises(TypeError, match="at import"):
        pickle.dumps(shop)
    with pytest.raises(ConfigError):
        connect("no port")


def test_all_threads_share_one_connection(node: Node, shop: BlockingClient) -> None:
    cart = shop.ref(Cart, "ann")
    with ThreadPoolExecutor(16) as threads:
        counts = [threads.submit(shop.call, cart.add, "tea") for _ in range(400)]
    assert sorted(count.result() for count in counts) == list(range(1, 401))
    assert node.stats()["clients"] == 1


def test_each_thread_s_context_variables_follow_its_calls(node: Node) -> None:
    def view(number: int) -> list[str]:
        token = request_id.set(f"request {number}")
        answer, items = shop.call(cart.request), shop.stream(cart.requests)
        request_id.reset(token)  # as a middleware does, before the server reads a streamed response
        return [answer, *items, shop.call(cart.request)]

    with connect(node.address, cluster=node.cluster, carry=[request_id]) as shop, ThreadPoolExecutor(4) as threads:
        cart = shop.ref(Cart, "ann")
        assert list(threads.map(view, range(20))) == [[f"request {n}", f"request {n}", "none"] for n in range(20)]


def type_checkers_refuse(shop: BlockingClient) -> None:
    """Never called: strict checkers report each of these comments if its line has no error."""
    shop.call(shop.ref(Cart, "ann").add, 1)  # type: ignore[arg-type]
    shop.tell(shop.ref(Cart, "ann").add)  # type: ignore[call-arg]
    shop.call(shop.queue("mails", Mail).put, "ann")  # type: ignore[arg-type]
    connect(timeout=1)  # type: ignore[call-arg]
    Node(provide={Mail: Mail("ann")})  # type: ignore[dict-item]


def test_a_stream_that_is_left_ends_at_the_actor(shop: BlockingClient) -> None:
    for _ in shop.stream(shop.ref(Cart, "ann").endless):
        break
    assert ended.wait(20)


def test_ctrl_c_interrupts_a_call_and_cancels_it(shop: BlockingClient) -> None:
    def interrupt() -> None:
        assert began.wait(20)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    threading.Thread(target=interrupt).start()
    try:
        with pytest.raises(KeyboardInterrupt):
            shop.call(shop.ref(Cart, "ann").wait)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert ended.wait(20)
    assert shop.call(shop.ref(Cart, "ann").add, "tea") == 1


def test_closing_fails_running_and_later_calls(shop: BlockingClient) -> None:
    cart = shop.ref(Cart, "ann")
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(shop.call, cart.wait)
        assert began.wait(20)
        shop.close()
        assert isinstance(waiting.exception(20), NodeStopped)
    with pytest.raises(NodeStopped, match="was closed"):
        shop.call(cart.add, "tea")
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("ringcast client")]


def test_a_failed_first_call_does_not_spoil_the_client() -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port, cluster = probe.getsockname()[1], new_cluster()
    with connect([Dns("127.0.0.1", port)], cluster=cluster, connect_timeout=0.5) as shop:
        cart = shop.ref(Cart, "ann")
        with pytest.raises(Unreachable, match="is one running"):
            shop.call(cart.add, "tea")
        with Executor(cluster=cluster, discovery=[], listen=f"127.0.0.1:{port}"):
            for _ in range(20):  # a busy machine may need more than the connect_timeout
                with contextlib.suppress(Unreachable):
                    shop.call(cart.me)
                    break
            assert shop.call(cart.add, "tea") == 1


async def test_a_call_that_blocks_the_loop_of_its_node_says_so() -> None:
    async with Node(cluster=new_cluster(), discovery=[]) as node:
        with connect(node.address, cluster=node.cluster, connect_timeout=0.1) as shop:
            with pytest.raises(Unreachable) as caught:
                shop.call(shop.ref(Cart, "ann").add, "tea")
            assert "asyncio.to_thread" in caught.value.__notes__[-1]


async def test_queues_and_topics_that_are_exposed_and_allowed() -> None:
    async with Node(cluster=new_cluster(), discovery=[], store="memory:") as node:
        secret, allow = Secret.parse(find_secret(None)[0], "it"), ["mails.put", "closed.put", "news.publish"]
        credential = issue(secret, node.cluster, "client", "web", now=time.time(), ttl=600, allow=allow)
        mails, news = node.queue("mails", Mail, expose=True), node.topic("news", str, expose=True)
        queues = [node.queue("closed", Mail), node.queue("forbidden", Mail, expose=True)]

        def view() -> None:
            with connect(node.address, credential=credential) as shop:
                shop.call(shop.queue("mails", Mail).put, Mail("ann"))
                shop.call(shop.topic("news", str).publish, "sent")
                for queue in queues:
                    with pytest.raises(NotAllowed):
                        shop.call(shop.queue(queue.name, Mail).put, Mail("eve"))

        async with news.subscribe() as inbox:
            await asyncio.to_thread(view)
            assert await anext(inbox) == "sent"
        async with mails.take() as mail:
            assert mail == Mail("ann")


@pytest.mark.slow
@pytest.mark.thorough
def test_64_workers_with_one_credential_are_admitted(node: Node) -> None:
    workers = [connect(node.address, cluster=node.cluster) for _ in range(64)]
    try:
        assert [one.call(one.ref(Cart, "ann").add, "tea") for one in workers] == list(range(1, 65))
    finally:
        for one in workers:
            one.close()


PROGRAM = """
import os, sys
from ringcast import connect

shop = connect(sys.argv[1], cluster=sys.argv[2])
cart = shop.ref(sys.argv[3], "ann")
assert shop.call(cart.add, "parent") == 1
for end in (sys.exit, os._exit):
    if os.fork() == 0:
        shop.call(cart.add, "child")
        shop.tell(cart.add, "child")
        end(0)
    assert os.wait()[1] == 0
shop.call(cart.add, "parent")
for _ in range(500):
    shop.tell(cart.add, "last")
"""


@pytest.mark.slow
def test_forked_children_connect_anew_and_programs_end_without_close(node: Node, shop: BlockingClient) -> None:
    strict = "-W", "error", "-W", "ignore::DeprecationWarning"  # Python warns of every fork beside a thread
    command = [sys.executable, *strict, "-c", PROGRAM, node.address, node.cluster, f"{__name__}:Cart"]
    environment = os.environ | {"RINGCAST_LOG": "warning"}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert sorted(shop.stream(shop.ref(Cart, "ann").each)) == ["child"] * 4 + ["last"] * 500 + ["parent"] * 2


def test_a_dropped_client_closes_after_its_tells_and_warns(node: Node, shop: BlockingClient) -> None:
    before = set(threading.enumerate())
    dropped = connect(node.address, cluster=node.cluster)
    dropped.tell(dropped.ref(Cart, "ann").add, "tea")
    [thread] = [one for one in set(threading.enumerate()) - before if one.name.startswith("ringcast client")]
    with pytest.warns(ResourceWarning, match="dropped without close"):
        del dropped
    thread.join(30)
    assert not thread.is_alive()
    assert shop.call(shop.ref(Cart, "ann").add, "jam") == 2
    assert node.stats()["clients"] == 1
