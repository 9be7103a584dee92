"""A node works while the application occupies every thread of the loop's default executor, on both event loops."""

from __future__ import annotations

import asyncio
import os
import socket
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from ringcast import Actor, Client, Dns, DurableActor, Node, RingcastError, StoreError
from ringcast.runtime.stores import store_at
from ringcast.system import host_names
from tests.servers import Server, free_port, postgresql_server, redis_server
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.stores.test_postgresql_login import certificate

Run = Callable[[Coroutine[Any, Any, None]], None]


class Dial(Actor, name="full_executor.Dial"):
    async def turn(self) -> int:
        position = await self.context.last_checkpoint(0) + 1
        await self.context.checkpoint(position)
        return position


class Basket(DurableActor[int], name="full_executor.Basket"):
    async def add(self) -> int:
        self.state += 1
        return self.state


@pytest.fixture(params=["asyncio", "uvloop"])
def run_starved(request: pytest.FixtureRequest) -> Iterator[Run]:
    """Runs a coroutine on a loop whose default executor is full."""
    release = threading.Event()
    executor = ThreadPoolExecutor(1)
    with asyncio.Runner(loop_factory=pytest.importorskip(request.param).new_event_loop) as runner:
        executor.submit(release.wait)
        runner.get_loop().set_default_executor(executor)
        yield lambda work: runner.run(asyncio.wait_for(work, 90))
        release.set()


def test_names_a_data_dir_checkpoints_and_sqlite(run_starved: Run, tmp_path: Path) -> None:
    access: dict[str, Any] = {"cluster": new_cluster(), "secret": os.urandom(32)}
    common: dict[str, Any] = access | {"store": f"sqlite:///{tmp_path}/store.db", "split_brain": "store"}

    async def scenario() -> None:
        port = free_port()
        by_name: dict[str, Any] = {"listen": f"127.0.0.1:{port}", "advertise": f"localhost:{port}"}
        async with (
            Node(discovery=[], data_dir=tmp_path / "data", **by_name, **common) as first,
            Node(discovery=[Dns("localhost", port)], **common) as second,
        ):
            await first.wait_for_members(2, 60)
            assert await second.ref(Dial, 1).turn() == 1
            assert await second.ref(Basket, 1).add() == 1
            for place in Dns("localhost", port), f"localhost:{port}":
                async with Client(place, connect_timeout=60, **access):
                    pass
        async with Node(discovery=[], data_dir=tmp_path / "data", **common) as restarted:
            assert await restarted.ref(Dial, 1).turn() == 2

    run_starved(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("start_server", [postgresql_server, redis_server])
def test_a_store_connects_and_reconnects_by_name(run_starved: Run, start_server: Any) -> None:
    async def scenario(server: Server) -> None:
        address = server.address.replace("127.0.0.1", "localhost")
        async with Node(cluster=new_cluster(), secret=os.urandom(32), discovery=[], store=address) as node:
            assert await node.ref(Basket, 1).add() == 1
            with ThreadPoolExecutor(1) as thread:
                await asyncio.wrap_future(thread.submit(server.stop))
                await asyncio.wrap_future(thread.submit(server.start))
            count = 0
            while not count:
                try:
                    count = await node.ref(Basket, 1).add()
                except RingcastError:
                    await asyncio.sleep(0.1)
            assert count > 1

    with start_server() as server:
        run_starved(scenario(server))


@pytest.mark.slow
def test_the_certificate_of_redis_is_checked_against_its_name(run_starved: Run, tmp_path: Path) -> None:
    certificate(tmp_path)  # for 127.0.0.1
    port = free_port()
    root = tmp_path / "server.crt"
    tls = {"tls-port": port, "tls-cert-file": root, "tls-key-file": tmp_path / "server.key", "tls-auth-clients": "no"}

    async def open_store(checks_name: bool) -> None:
        store = store_at(f"rediss://localhost:{port}?ssl_ca_certs={root}&ssl_check_hostname={checks_name}")
        try:
            await store.open()
        finally:
            await store.close()

    with redis_server(settings={name: str(value) for name, value in tls.items()}):
        run_starved(open_store(checks_name=False))
        with pytest.raises(StoreError, match="not valid for 'localhost'"):
            run_starved(open_store(checks_name=True))


def test_each_address_of_a_name_is_tried(monkeypatch: pytest.MonkeyPatch) -> None:
    def connect(*ports: int) -> socket.socket:
        answers = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port)) for port in ports]

        def resolve(*args: object, **options: object) -> object:
            return answers

        monkeypatch.setattr(socket, "getaddrinfo", resolve)
        return asyncio.run(host_names.connect_socket("localhost", 0))

    closed = free_port()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with connect(closed, port) as connection:
            assert connection.getpeername()[1] == port
    with pytest.raises(ConnectionRefusedError):
        connect(closed)
    with pytest.raises(OSError, match="no address of localhost accepts"):
        connect(closed, port)


@pytest.mark.slow
def test_a_statement_is_cancelled_on_postgresql(run_starved: Run) -> None:
    """The driver sends the cancellation over a second connection, for which it resolves the name again."""

    async def scenario(server: Server) -> None:
        store: Any = store_at(server.address.replace("127.0.0.1", "localhost"))
        connection = await store._server.connect()
        with pytest.raises(TimeoutError):
            await connection.execute("SELECT pg_sleep(100)", timeout=0.5)
        assert await connection.fetchval("SELECT 1") == 1
        await connection.close()

    with postgresql_server() as server:
        run_starved(scenario(server))
