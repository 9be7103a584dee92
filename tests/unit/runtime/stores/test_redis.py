"""A Redis server that is too old, full, empty or a replica, loses data, or restricts its user."""

from __future__ import annotations

import asyncio
import os
import shutil
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, cast

import pytest
import redis
import structlog.testing

from ringcast import Node
from ringcast.errors import NOT_SENT, ConfigError, StoreError
from ringcast.runtime.stores import Claim, Outcome, Reply, Write, commit, store_at
from ringcast.runtime.stores.redis.server import describe_risks, parse_info, why_unusable
from ringcast.runtime.stores.redis.store import RedisStore
from tests import servers
from tests.servers import NoServer, Server, free_port
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.stores.proxy import proxy_before

Start = Callable[..., Server]


@pytest.fixture
def start() -> Iterator[Start]:
    """Start a server with these settings."""
    with ExitStack() as stack:

        def begin(**settings: str) -> Server:
            named = {name.replace("_", "-"): value for name, value in settings.items()}
            server: AbstractContextManager[Server] = servers.redis_server(install=True, settings=named)
            try:
                return stack.enter_context(server)
            except NoServer as error:
                pytest.skip(str(error))

        yield begin


@contextmanager
def asking(server: Server) -> Iterator[Any]:
    """An administrator's connection to the server."""
    client = cast("Any", redis.Redis).from_url(server.address)
    try:
        yield client
    finally:
        client.close()


@asynccontextmanager
async def opened(address: str) -> AsyncIterator[RedisStore]:
    store = store_at(address)
    assert isinstance(store, RedisStore)
    try:
        await store.open()
        yield store
    finally:
        await store.close()


async def claimed(store: RedisStore, row: str = "ann") -> int:
    found = await store.claim(Claim(row, "one", 1, "node"))
    assert found is not None
    return found.ver


def saving(ver: int, payload: bytes | None = b"100", **rest: Any) -> Write:
    return Write("ann", ver, os.urandom(16), 1, payload, **rest)


async def refused(address: str) -> str:
    """Return the error message from opening a store."""
    with pytest.raises(StoreError) as caught:
        async with opened(address):
            pass
    assert caught.value.certainty is NOT_SENT
    return str(caught.value)


# ---- what a server is ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("info", "expected"),
    [
        ("redis_version:6.0.16", "is Redis 6.0.16, and the store needs 6.2 or later"),
        ("redis_version:6.2.0", ""),
        ("redis_version:10.0.1", ""),
        ("redis_version:7.2.4\nserver_name:valkey\nvalkey_version:8.1.0", ""),
        ("redis_version:4.0.0\nkvrocks_version:2.9.0", ""),
        ("# Cluster\ncluster_enabled:1", "is a Redis Cluster"),
        ("role:slave\nmaster_host:10.0.0.7\nmaster_port:6379", "use its master, 10.0.0.7:6379"),
        ("", ""),
    ],
)
def test_unusable_servers_are_recognized_from_info(info: str, expected: str) -> None:
    found = why_unusable(parse_info(info))
    assert expected in found
    assert bool(expected) == bool(found)


def test_each_setting_that_loses_something_is_named_with_what_to_set() -> None:
    info = parse_info("aof_enabled:0\r\nmaxmemory_policy:volatile-lru\r\n") | {"appendfsync": "everysec"}
    said = describe_risks(info)
    for part in ("appendonly yes (it is no)", "appendfsync always", "maxmemory-policy noeviction (it is volatile-lru)"):
        assert part in said
    assert describe_risks({"appendonly": "yes", "appendfsync": "always", "maxmemory-policy": "noeviction"}) == ""
    assert "make sure that it has appendfsync always" in describe_risks(
        {"appendonly": "yes", "maxmemory-policy": "noeviction"}
    )


@pytest.mark.parametrize("sign", "#/?")
def test_an_address_that_cannot_be_read_does_not_show_its_password(sign: str) -> None:
    with pytest.raises(ConfigError, match="write # in a password as %23") as caught:
        RedisStore(f"redis://shop:hidden{sign}word@127.0.0.1:1/0")
    assert "hidden" not in repr(caught.value)
    assert caught.value.__suppress_context__


async def test_a_cluster_is_refused_when_it_is_opened(start: Start) -> None:
    server = start(cluster_enabled="yes", cluster_port=str(free_port()))  # the default may be above 65535
    assert "is a Redis Cluster" in await refused(server.address)


async def test_a_replica_is_refused_and_names_its_master(start: Start) -> None:
    master = start()
    replica = start(replicaof=f"127.0.0.1 {master.port}", replica_read_only="no")
    assert f"use its master, 127.0.0.1:{master.port}" in await refused(replica.address)


async def test_a_missing_command_option_is_detected_before_any_save(start: Start) -> None:
    """The server hides its version and rejects an option as an old server would."""
    server = start()
    with asking(server) as admin:
        admin.execute_command("ACL", "SETUSER", "default", "-info")
    async with proxy_before(server.port) as proxy:
        proxy.change = b"PXAT", b"PXNO"
        said = await refused(server.address.replace(str(server.port), str(proxy.port)))
    assert "a trial write shows" in said
    assert "needs Redis 6.2 or later" in said
    with asking(server) as admin:
        assert admin.keys("*rehearsal*") == [], "nothing is left of the trial"


# ---- its settings --------------------------------------------------------------------------------------


async def test_a_server_that_may_evict_keys_is_named_at_the_start(start: Start) -> None:
    server = start(maxmemory_policy="volatile-ttl")
    with structlog.testing.capture_logs() as said:
        async with opened(server.address):
            pass
    assert "maxmemory-policy noeviction (it is volatile-ttl)" in " ".join(event["event"] for event in said)


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "allkeys-random"])
@pytest.mark.parametrize("forbidden", ["config", "info"])
async def test_a_server_that_may_evict_actors_is_refused(start: Start, policy: str, forbidden: str) -> None:
    server = start(maxmemory="64mb", maxmemory_policy=policy)
    with asking(server) as admin:
        admin.execute_command("ACL", "SETUSER", "default", f"-{forbidden}")
        assert f"set maxmemory-policy noeviction (it is {policy})" in await refused(server.address)
        assert admin.keys("*") == []


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"maxmemory": "0", "maxmemory_policy": "allkeys-lru"}, "noeviction (it is allkeys-lru)"),
        ({"appendfsync": "everysec"}, "appendfsync always (it is everysec)"),
        ({"no_appendfsync_on_rewrite": "yes"}, "no-appendfsync-on-rewrite no (it is yes)"),
    ],
)
async def test_a_lesser_risk_is_a_warning(start: Start, settings: dict[str, str], expected: str) -> None:
    server = start(**settings)
    with structlog.testing.capture_logs() as logs:
        async with opened(server.address) as store:
            await commit(store, saving(await claimed(store)), 5.0)
    (event,) = logs
    assert event["log_level"] == "warning"
    assert expected in event["event"]


@pytest.mark.parametrize(
    ("settings", "remedy"),
    [
        ({"appendonly": "no"}, "set `appendonly yes` in its redis.conf, or in your provider's settings"),
        ({"maxmemory": "64mb", "maxmemory_policy": "volatile-lru"}, "set `maxmemory-policy noeviction` in"),
    ],
)
async def test_a_server_that_loses_saves_is_refused_unless_that_is_accepted(
    start: Start, settings: dict[str, str], remedy: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    server = start(**settings)
    with pytest.raises(StoreError, match=f"store is unfit: .*{remedy}.*RINGCAST_STORE_DURABLE=no"):
        await Node(store=server.address, discovery=[]).start()
    async with Node(store=f"sqlite:///{tmp_path}/a.db", discovery=[]):
        pass
    assert remedy in (await invoke("store", "copy", f"sqlite:///{tmp_path}/a.db", server.address)).error
    with asking(server) as admin:
        assert admin.keys("*") == []

    monkeypatch.setenv("RINGCAST_STORE_DURABLE", "no")
    with structlog.testing.capture_logs() as logs:
        async with opened(server.address) as store:
            check = "check", f"--node={__name__}:lone_node", "--store", server.address, "--json"
            assert (await invoke(*check)).exit_code == 0
            await commit(store, saving(await claimed(store)), 5.0)
    assert "warning" not in [event["log_level"] for event in logs]
    monkeypatch.delenv("RINGCAST_STORE_DURABLE")
    assert remedy in (await invoke(*check)).stdout

    monkeypatch.setenv("RINGCAST_STORE_DURABLE", "perhaps")
    with pytest.raises(ConfigError, match="RINGCAST_STORE_DURABLE"):
        Node(store=server.address, discovery=[])


def lone_node() -> Node:
    return Node(discovery=[], hosts=[])


def test_the_risk_of_a_failover_is_reported_if_there_is_a_replica() -> None:
    assert "a failover may lose acknowledged state" in describe_risks(parse_info("connected_slaves:1"))
    assert "failover" not in describe_risks(parse_info("connected_slaves:0"))


async def test_a_user_without_config_access_is_not_warned_at_each_start(start: Start) -> None:
    server = start()
    with asking(server) as admin:
        rights = "+@all", "-@admin", "-@dangerous", "+info"
        admin.execute_command("ACL", "SETUSER", "shop", "on", "nopass", "~ringcast:*", *rights)
    with structlog.testing.capture_logs() as said:
        async with opened(server.address.replace("//", "//shop:any@")):
            pass
    assert [event["log_level"] for event in said] == ["info"]


async def test_settings_that_become_unsafe_at_run_time_are_reported(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringcast.runtime.stores.redis.store.CHECK_INTERVAL", 0.0)
    server = start()
    async with opened(server.address) as store:
        with structlog.testing.capture_logs() as said:
            await claimed(store)
            assert said == []
            with asking(server) as admin:
                admin.config_set("appendfsync", "everysec")
            await claimed(store)
            await store.due(1.0, None, 1)
    assert [event["log_level"] for event in said] == ["warning"], "once"
    assert "appendfsync always (it is everysec)" in said[0]["event"]


async def test_a_full_server_refuses_whole_writes(start: Start) -> None:
    server = start()
    async with opened(server.address) as store:
        ver = await claimed(store)
        await commit(store, saving(ver), 5.0)
        with asking(server) as admin:
            admin.config_set("maxmemory", "1mb")
            reply = Reply("k", b"1", time.time() + 60)
            with pytest.raises(StoreError, match="raise its maxmemory") as caught:
                await store.write(saving(ver + 1, b"200", replies=(reply,)))
            assert caught.value.certainty is NOT_SENT
            admin.config_set("maxmemory", "0")
        assert await store.reply("ann", "k", 0.0) is None
        await commit(store, saving(ver + 1, b"300"), 5.0)


# ---- what its user may do ------------------------------------------------------------------------------


async def test_a_user_without_all_needed_rights_is_refused_at_the_start(start: Start) -> None:
    server = start()
    with asking(server) as admin:
        admin.execute_command("ACL", "SETUSER", "app", "on", ">pw", "~ringcast:*", "+@all", "-zadd")
        said = await refused(server.address.replace("//", "//app:pw@"))
        assert "all keys that begin with ringcast:" in said
        admin.execute_command("ACL", "SETUSER", "app", "+@all", "-@admin", "-@dangerous", "+info")
        async with opened(server.address.replace("//", "//app:pw@")) as store:
            await commit(store, saving(await claimed(store)), 5.0)


@pytest.mark.parametrize("forbidden", ["zadd", "hset", "zrem"])
async def test_a_script_that_fails_half_way_leaves_nothing(start: Start, forbidden: str) -> None:
    server = start()
    async with opened(server.address) as store:
        ver = await claimed(store)
        await commit(store, saving(ver), 5.0)
        reply = Reply("k", b"1", time.time() + 60)
        with asking(server) as admin:
            admin.execute_command("ACL", "SETUSER", "default", f"-{forbidden}")
            written: Any = None
            with pytest.raises(StoreError) as caught:
                written = await store.write(saving(ver + 1, b"200", replies=(reply,)))
            assert caught.value.certainty is NOT_SENT, written
            admin.execute_command("ACL", "SETUSER", "default", "+@all")
        assert await store.reply("ann", "k", 0.0) is None
        found = await store.claim(Claim("ann", "one", 1, "node"))
        assert found is not None
        assert found.payload == b"100"


@pytest.mark.parametrize("due", [None, 900.0])
async def test_a_script_that_fails_half_way_keeps_the_saved_reminder(start: Start, due: float | None) -> None:
    server = start()
    async with opened(server.address) as store:
        ver = await claimed(store)
        await commit(store, saving(ver, due=5.5), 5.0)
        with asking(server) as admin:
            admin.execute_command("ACL", "SETUSER", "default", "-hset")
        with pytest.raises(StoreError):
            await store.write(saving(ver + 1, due=due))
        assert await store.due(10.0, None, 10) == [(5.5, "ann")]


async def test_a_script_that_cannot_take_back_what_it_did_leaves_the_outcome_open(start: Start) -> None:
    server = start()
    async with opened(server.address) as store:
        ver = await claimed(store)
        one = saving(ver, replies=(Reply("k", b"1", time.time() + 60),))
        with asking(server) as admin:
            admin.execute_command("ACL", "SETUSER", "default", "-zadd", "-del")
            assert (await store.write(one)).outcome is Outcome.UNKNOWN
            admin.execute_command("ACL", "SETUSER", "default", "+@all")
        assert (await store.write(one)).outcome is Outcome.COMMITTED, "said again, it is done"
        assert await store.reply("ann", "k", 0.0) == b"1"


# ---- a server that comes back --------------------------------------------------------------------------


async def refuses_all(store: RedisStore, ver: int, why: str) -> None:
    """Assert that claims, writes and reminder queries fail with NOT_SENT."""
    asked = (
        store.claim(Claim("ann", "one", 1, "node")),
        store.write(saving(ver)),
        store.due(1.0, None, 1),
    )
    for one in asked:
        with pytest.raises(StoreError, match=why) as caught:
            await one
        assert caught.value.certainty is NOT_SENT


async def test_a_server_that_has_come_back_empty_is_another_store(start: Start) -> None:
    server = start()
    async with opened(server.address) as store:
        ver = await claimed(store)
        with asking(server) as admin:
            admin.flushall()
            await refuses_all(store, ver, "is not the store that was opened: its id is none")
            with pytest.raises(StoreError, match="is not the store"):
                await store.reply("ann", "k", 0.0)
            with pytest.raises(StoreError, match="is not the store"):
                await store.open()
            assert admin.keys("*") == []
        async with opened(server.address):  # somebody else begins anew there
            await refuses_all(store, ver, "is not the store that was opened")


async def test_a_server_that_has_come_back_older_is_refused_until_the_store_is_closed(start: Start) -> None:
    server = start()
    data = Path(server.command[server.command.index("--dir") + 1]) / "appendonlydir"
    async with opened(server.address) as store:
        ver = await claimed(store)
        shutil.copytree(data, data.with_name("before"))
        await commit(store, saving(ver), 5.0)
        server.kill()
        shutil.rmtree(data)
        data.with_name("before").rename(data)
        server.start()
        while True:
            try:
                await store.claim(Claim("other", "one", 1, "node"))
            except StoreError as error:
                if "older state" in str(error):
                    break
        async with opened(server.address) as fresh:  # which has seen nothing, and writes as much as was lost
            for number in range(5):
                await claimed(fresh, f"row {number}")
        await refuses_all(store, ver + 1, "has come back in an older state")
        await store.close()
        await store.open()
        assert await claimed(store) == ver + 1


async def test_a_server_that_loads_its_data_is_waited_for(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.stores.redis.store.LOADING", 60.0)  # however busy the machine is
    server = start(key_load_delay="100")
    async with opened(server.address) as store:
        ver = await claimed(store)
        with asking(server) as admin, admin.pipeline(transaction=False) as commands:
            for number in range(7000):  # it answers after each 1,024
                commands.set(f"key {number}", "x" * 100)
            commands.execute()
        server.kill()
        server.start()
        with asking(server) as admin, structlog.testing.capture_logs() as said:
            assert admin.info("persistence")["loading"] == 1
            await commit(store, saving(ver), 5.0)
            await store.due(1.0, None, 1)
        assert said == []


async def test_an_evicted_row_is_said_to_be_lost(start: Start) -> None:
    server = start()
    async with opened(server.address) as store:
        ver = await claimed(store)
        with asking(server) as admin, structlog.testing.capture_logs() as said:
            admin.delete("ringcast:state:ann")
            assert (await store.write(saving(ver))).outcome is Outcome.FENCED
        assert "maxmemory-policy" in said[0]["event"]


async def test_after_a_fail_over_the_new_master_is_asked(start: Start) -> None:
    """The address now leads to the new master, but existing connections still go to the old one."""
    old, new = start(repl_diskless_sync_delay="0"), start()
    with asking(new) as second, asking(old) as first:
        async with (
            proxy_before(old.port) as proxy,
            opened(old.address.replace(str(old.port), str(proxy.port))) as store,
        ):
            vers = await asyncio.gather(*(claimed(store, f"row {number}") for number in range(8)))
            second.replicaof("127.0.0.1", old.port)
            first.set("last", "1")
            assert first.wait(1, 0) == 1, "the replica has all of it"
            second.replicaof("NO", "ONE")
            proxy.server_port = new.port
            first.replicaof("127.0.0.1", new.port)
            writes = [Write(f"row {n}", ver, os.urandom(16), 1, b"x") for n, ver in enumerate(vers)]
            found = await asyncio.gather(*map(store.write, writes))
            assert {one.outcome for one in found} == {Outcome.COMMITTED}


# ---- what piles up -------------------------------------------------------------------------------------


async def test_each_page_of_one_moment_takes_one_request(start: Start) -> None:
    server = start()
    async with opened(server.address) as store:
        with asking(server) as admin:
            admin.zadd("ringcast:due", {f"row {number:03}": 9.0 for number in range(500)})
            admin.config_resetstat()
            assert await store.due(10.0, (9.0, "row 479"), 10) == [(9.0, f"row {n}") for n in range(480, 490)]
            assert admin.info("commandstats")["cmdstat_eval"]["calls"] == 1


async def test_the_index_of_a_busy_row_drops_the_names_of_expired_replies(start: Start) -> None:
    server = start()
    async with opened(server.address) as store:
        ver = await claimed(store)
        for step, (name, seconds) in enumerate((("old", -1), ("new", 1000))):
            replies = tuple(Reply(f"{name} {number}", b"1", time.time() + seconds) for number in range(1000))
            await commit(store, saving(ver + step, replies=replies), 5.0)
        with asking(server) as admin:
            assert admin.zcard("ringcast:replies:ann") == 1000
        assert await store.reply("ann", "new 0", time.time()) == b"1"


async def test_the_index_of_replies_expires_with_the_last(start: Start) -> None:
    server = start()
    async with opened(server.address) as store:
        ver = await claimed(store)
        for step, seconds in enumerate((100, 1000, 10)):
            await commit(store, saving(ver + step, replies=(Reply(f"k{step}", b"1", time.time() + seconds),)), 5.0)
        with asking(server) as admin:
            admin.zadd("ringcast:replies:of an earlier release", {"k": 1})
            await store.prune(time.time())
            assert 900 < admin.ttl("ringcast:replies:ann") <= 1001
            assert admin.ttl("ringcast:replies:of an earlier release") > 24 * 3600
            admin.config_resetstat()
            await store.prune(time.time() + 3600)
            assert "cmdstat_scan" not in admin.info("commandstats")
