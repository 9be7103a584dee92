"""The Redis store as a guest: a server that is full, and the addresses that hosts hand out."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringcast import CallError, ConfigError, DurableActor, Node, StoreError
from ringcast.stores import Claim, PatchedPayload, Write, commit, store_at
from tests.servers import Server, free_port, redis_server
from tests.unit.runtime.stores.test_postgresql_login import certificate
from tests.unit.runtime.stores.test_redis import asking, claimed, opened, refused


class Draft(DurableActor[str], name="hosted.Draft"):
    async def write(self, text: str) -> None:
        self.state = text


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setenv("RINGCAST_STORE_DURABLE", "no")
    with redis_server(settings={"appendonly": "no"}) as made:
        yield made


def fill_up(server: Server) -> None:
    """Lower the limit so far that the server stays full, whatever is deleted."""
    with asking(server) as admin:
        admin.config_set("maxmemory", "100kb")


async def test_a_new_node_works_off_and_clears_the_queues_of_a_full_server(server: Server) -> None:
    async with Node(discovery=[], store=server.address) as node:
        for number in range(5):
            await node.queue("mails", int).put(number)
    fill_up(server)
    async with Node(discovery=[], store=server.address) as node, node.lock("door"):
        mails = node.queue("mails", int, tries=1)
        with pytest.raises(StoreError, match="memory is full"):
            await mails.put(5)
        async with mails.take() as number:
            assert number == 0
        with contextlib.suppress(KeyError):
            async with mails.take():
                raise KeyError("an error that is much longer than its item")
        assert (await mails.waiting(), len([one async for one in mails.failed()])) == (3, 1)
        assert await mails.clear() == 3


@pytest.mark.slow
async def test_refused_puts_do_not_keep_their_node_from_taking(server: Server) -> None:
    async with Node(discovery=[], store=server.address) as node:
        mails = node.queue("mails", int)
        for number in range(2):
            await mails.put(number)
        fill_up(server)

        async def produce() -> None:
            while True:
                with contextlib.suppress(StoreError, CallError):
                    await mails.put(9)

        producers = [asyncio.create_task(produce()) for _ in range(4)]
        try:
            async with asyncio.timeout(30):
                for expected in range(2):
                    async with mails.take() as number:
                        assert number == expected
        finally:
            for producer in producers:
                producer.cancel()


async def test_a_kept_topic_of_a_full_server_is_read(server: Server) -> None:
    async with Node(discovery=[], store=server.address) as node:
        news = node.topic("news", int, keep=60)
        async with news.subscribe(cursor="reader") as inbox:
            await news.publish(1)
            await news.publish(2)
            fill_up(server)
            assert [await anext(inbox), await anext(inbox)] == [1, 2]
            with pytest.raises(StoreError, match="memory is full"):
                await news.publish(3)


async def test_states_and_dicts_of_a_full_server_shrink_and_do_not_grow(server: Server) -> None:
    async with Node(discovery=[], store=server.address) as node:
        await node.ref(Draft, "ann").write("a long text")
        await node.dict("files", bytes).set("a", os.urandom(1000))
    fill_up(server)
    async with Node(discovery=[], store=server.address) as node:
        files = node.dict("files", bytes)
        await node.ref(Draft, "ann").write("short")
        for key, text in (("ann", "longer again"), ("bob", "")):
            with pytest.raises(StoreError, match="memory is full"):
                await node.ref(Draft, key).write(text)
        with pytest.raises(StoreError, match="memory is full"):
            await files.set("a", os.urandom(2000))
        await files.pop("a")
        assert await files.get("a") is None


async def test_a_full_server_takes_a_patch_only_if_the_row_does_not_grow(server: Server) -> None:
    store = store_at(server.address)
    await store.open()
    await store.claim(Claim("a", "one", 1, "node"))
    await store.write(Write("a", 1, os.urandom(16), 1, b"long state"))
    fill_up(server)
    for ver, patch in enumerate([PatchedPayload(b"long state"), PatchedPayload.with_prefix(b"a state", 1, 4)], 2):
        await commit(store, Write("a", ver, os.urandom(16), 1, patch), 1)
    for patch in (PatchedPayload(b"a state"), PatchedPayload.with_prefix(b"the state", 3, 1)):
        with pytest.raises(StoreError, match="memory is full"):
            await store.write(Write("a", 4, os.urandom(16), 1, patch, items=(("b", b""),)))
    await store.close()


async def test_addresses_that_hosts_hand_out(tmp_path: Path) -> None:
    certificate(tmp_path)
    port, root = free_port(), tmp_path / "server.crt"
    tls = {"tls-port": port, "tls-cert-file": root, "tls-key-file": tmp_path / "server.key", "tls-auth-clients": "no"}
    with redis_server(settings={name: str(value) for name, value in tls.items()}) as server:
        for address in (
            f"valkey://127.0.0.1:{server.port}?family=0",
            f"valkeys://127.0.0.1:{port}?ssl_ca_certs={root}",
            f"rediss://127.0.0.1:{port}/0?ssl_cert_reqs=CERT_NONE",
            f"redis://127.0.0.1:{port}/0?ssl=True&ssl_cert_reqs=required&ssl_ca_certs={root}",
        ):
            async with opened(address) as store:
                assert await claimed(store) > 0
        assert "add ?ssl_ca_certs=FILE" in await refused(f"rediss://127.0.0.1:{port}")


@pytest.mark.parametrize(
    ("address", "why"),
    [
        ("rediss://cache?ssl_validate_ocsp=true", "ssl_validate_ocsp is not supported"),
        ("rediss://cache?ssl_cert_reqs=hidden", "ssl_cert_reqs takes none"),
        ("redis://cache?ssl_cert_reqs=none", "ssl_cert_reqs needs TLS: write rediss://"),
        ("redis://cache?ssl=hidden", "ssl takes true or false"),
        ("redis://cache?socket_timeout=hidden", "socket_timeout"),
        ("unix:///run/redis.sock?socket_keepalive=true", "socket_keepalive"),
    ],
)
def test_a_parameter_that_cannot_work_is_refused_by_name(address: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why) as caught:
        store_at(address)
    assert "hidden" not in repr((caught.value, caught.value.__context__))
