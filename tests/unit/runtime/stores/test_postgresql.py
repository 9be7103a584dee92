"""A PostgreSQL server that delays writes, rejects them or closes connections."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator
from typing import Any, cast

import asyncpg
import pytest
import pytest_asyncio

from ringcast.errors import NOT_SENT, StoreError
from ringcast.runtime.stores import Claim, Outcome, Reply, Store, Write, commit, store_at
from ringcast.runtime.stores.postgresql import statements as sql
from ringcast.runtime.stores.postgresql.tables import prepare_items
from tests.servers import Server
from tests.unit.runtime.stores.conftest import empty

ROLE = "ALTER ROLE ringcast"


@pytest_asyncio.fixture
async def admin(postgresql: Server) -> AsyncIterator[Any]:
    """A separate connection that restores the server's settings afterwards."""
    connection: Any = await cast("Any", asyncpg).connect(postgresql.address)
    await connection.execute("SET synchronous_commit = local")  # it waits for no standby
    yield connection
    await connection.execute("SET default_transaction_read_only = off")
    for command in ("ALTER SYSTEM RESET ALL", f"{ROLE} RESET ALL", "ALTER DATABASE postgres RESET ALL"):
        await connection.execute(command)
    await connection.execute("SELECT pg_reload_conf()")
    await connection.close()


@pytest_asyncio.fixture
async def store(postgresql: Server) -> AsyncIterator[Store]:
    await empty(postgresql.address)
    found = store_at(postgresql.address)
    await found.open()
    yield found
    await found.close()


async def claim(store: Store, id: str = "a") -> int:
    found = await store.claim(Claim(id, "one", 1, "node"))
    assert found is not None
    return found.ver


def write(ver: int, *replies: Reply, id: str = "a") -> Write:
    return Write(id, ver, os.urandom(16), 1, b"state", None, replies)


async def who_waits(admin: Any, event: str, but: int = 0, who: str = "ringcast") -> int:
    """Wait until a backend is blocked on the given event, and return its pid."""
    query = "SELECT pid FROM pg_stat_activity WHERE wait_event = $1 AND pid <> $2 AND application_name = $3"
    async with asyncio.timeout(20):
        while (pid := await admin.fetchval(query, event, but, who)) is None:
            pass
    return cast(int, pid)


class Standby:
    """A synchronous standby that is absent until the test releases it."""

    def __init__(self, admin: Any, server: Server) -> None:
        self._admin, self._address = admin, server.address

    async def go(self) -> None:
        """Return once commits wait for the standby. The server reloads its settings asynchronously."""
        await self._set("'nobody'")
        settings = {"application_name": "probe", "synchronous_commit": "on"}
        other: Any = await cast("Any", asyncpg).connect(self._address, server_settings=settings)

        async def commit_until_it_waits() -> None:
            with contextlib.suppress(cast("Any", asyncpg).PostgresError):
                while True:
                    await other.execute("SELECT pg_logical_emit_message(true, '', '')")

        committing = asyncio.create_task(commit_until_it_waits())
        await self._admin.execute(
            "SELECT pg_terminate_backend($1)", await who_waits(self._admin, "SyncRep", who="probe")
        )
        await committing
        other.terminate()

    async def come(self) -> None:
        await self._set("''")

    async def _set(self, names: str) -> None:
        await self._admin.execute(f"ALTER SYSTEM SET synchronous_standby_names = {names}")
        await self._admin.execute("SELECT pg_reload_conf()")


async def test_a_save_whose_wait_for_the_standby_is_cancelled_goes_on_waiting(
    store: Store, postgresql: Server, admin: Any
) -> None:
    ver = await claim(store)
    standby = Standby(admin, postgresql)
    await standby.go()
    saving = asyncio.create_task(commit(store, write(ver), 20.0))
    first = await who_waits(admin, "SyncRep")
    await admin.execute("SELECT pg_cancel_backend($1)", first)  # it is committed here now, and nowhere else
    while not await admin.fetchval("SELECT op_id IS NOT NULL FROM ringcast_state"):
        pass
    await who_waits(admin, "SyncRep")
    assert not saving.done()
    await standby.come()
    await saving


async def test_a_claim_whose_wait_for_the_standby_is_cancelled_goes_on_waiting(
    store: Store, postgresql: Server, admin: Any
) -> None:
    standby = Standby(admin, postgresql)
    await standby.go()
    claiming = asyncio.create_task(claim(store))
    await admin.execute("SELECT pg_cancel_backend($1)", await who_waits(admin, "SyncRep"))
    while not await admin.fetchval("SELECT count(*) FROM ringcast_state"):
        pass
    await who_waits(admin, "SyncRep")
    assert not claiming.done()
    await standby.come()
    assert await claiming == 2


async def test_a_reply_that_the_standby_may_not_have_is_not_given(store: Store, postgresql: Server, admin: Any) -> None:
    ver = await claim(store)
    standby = Standby(admin, postgresql)
    await standby.go()
    saving = asyncio.create_task(store.write(write(ver, Reply("k", b"paid", time.time() + 60))))
    await admin.execute("SELECT pg_cancel_backend($1)", await who_waits(admin, "SyncRep"))
    assert (await saving).outcome is Outcome.UNKNOWN
    asking = asyncio.create_task(store.reply("a", "k", time.time()))
    await who_waits(admin, "SyncRep")
    assert not asking.done()
    await standby.come()
    assert await asking == b"paid"


@pytest.mark.parametrize("off", [ROLE, "ALTER DATABASE postgres"])
async def test_a_role_without_synchronous_commit_saves_durably(postgresql: Server, admin: Any, off: str) -> None:
    await empty(postgresql.address)
    await admin.execute(f"{off} SET synchronous_commit = off")
    store = store_at(postgresql.address)
    await store.open()
    ver = await claim(store)
    standby = Standby(admin, postgresql)
    await standby.go()
    saving, claiming = asyncio.create_task(store.write(write(ver))), asyncio.create_task(claim(store, "b"))
    await who_waits(admin, "SyncRep", but=await who_waits(admin, "SyncRep"))
    await standby.come()
    assert (await saving).outcome is Outcome.COMMITTED
    assert await claiming == 1
    await store.close()


async def test_a_session_that_became_read_only_is_left_for_one_that_writes(store: Store, admin: Any) -> None:
    ver = await claim(store)
    await admin.execute(f"{ROLE} SET default_transaction_read_only = off")  # for those that begin from now on
    await admin.execute("ALTER SYSTEM SET default_transaction_read_only = on")
    await admin.execute("SELECT pg_reload_conf()")
    while await admin.fetchval("SHOW default_transaction_read_only") != "on":
        pass
    for number in range(5):
        assert (await store.write(write(ver + number))).outcome is Outcome.COMMITTED
    assert await claim(store) == ver + 6


async def test_a_server_that_takes_no_writes_is_refused_with_a_reason_and_found_again(store: Store, admin: Any) -> None:
    ver = await claim(store)
    await admin.execute(f"{ROLE} SET default_transaction_read_only = on")
    await admin.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'ringcast'")
    with pytest.raises(
        StoreError, match="takes no writes: it is a standby, or default_transaction_read_only"
    ) as caught:
        await claim(store)
    assert caught.value.certainty is NOT_SENT
    await admin.execute("SET default_transaction_read_only = off")
    await admin.execute(f"{ROLE} RESET default_transaction_read_only")
    assert await claim(store) == ver + 1


@pytest.mark.parametrize("level", ["serializable", "repeatable read"])
async def test_actors_that_share_no_row_do_not_get_in_each_others_way(
    postgresql: Server, admin: Any, level: str
) -> None:
    await empty(postgresql.address)
    await admin.execute(f"ALTER DATABASE postgres SET default_transaction_isolation = '{level}'")
    stores = [store_at(postgresql.address) for _ in range(3)]
    await asyncio.gather(*(store.open() for store in stores))

    async def save(number: int) -> None:
        store, id = stores[number % 3], f"actor {number}"
        ver = await claim(store, id)
        for times in range(10):
            await commit(store, write(ver + times, Reply("k", b"", time.time()), id=id), 5.0)

    await asyncio.gather(*map(save, range(40)))
    assert await admin.fetchval("SELECT sum(ver) FROM ringcast_state") == 40 * 11
    for store in stores:
        await store.close()


async def test_row_lock_waits_outlast_the_roles_timeouts(postgresql: Server, admin: Any) -> None:
    await empty(postgresql.address)
    for limit in ("lock_timeout", "statement_timeout"):
        await admin.execute(f"{ROLE} SET {limit} = '20ms'")
    store = store_at(postgresql.address)
    await store.open()
    await claim(store)
    async with admin.transaction():
        await admin.execute("SELECT FROM ringcast_state FOR UPDATE")
        claiming = asyncio.create_task(claim(store))
        await who_waits(admin, "transactionid")
        await admin.execute("SELECT pg_sleep(0.1)")  # the server's clock, which is what its limits go by
        assert not claiming.done()
    assert await claiming == 2
    await store.close()


async def test_a_deadlock_fails_no_call(store: Store, admin: Any) -> None:
    vers = {id: await claim(store, id) for id in "ab"}
    await admin.execute("SET deadlock_timeout = '10s'")  # so that it is the store's statement that is ended
    async with admin.transaction():
        await admin.execute("SELECT FROM ringcast_state WHERE id = 'b' FOR UPDATE")
        blocked = asyncio.gather(*(store.write(write(vers[id], id=id)) for id in "aaab" if id in vers))
        await who_waits(admin, "transactionid")
        await admin.execute("SELECT FROM ringcast_state WHERE id = 'a' FOR UPDATE")
    outcomes = [written.outcome for written in await blocked]
    assert sorted(one.value for one in outcomes) == ["committed", "committed", "fenced", "fenced"]


async def test_connections_closed_by_the_server_fail_no_call(store: Store, admin: Any) -> None:
    ver = await claim(store)
    end = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE application_name = 'ringcast'"
    for number in range(10):
        await admin.fetchval(end)
        assert await claim(store) == ver + number + 1
        await admin.fetchval(end)
        await store.reply("a", "k", 0.0)
        await admin.fetchval(end)
        await store.due(0.0, None, 1)
        await admin.fetchval(end)
        await store.prune(0.0)
    for number in range(10):
        await admin.fetchval(end)
        await commit(store, write(ver + 10 + number), 5.0)


async def test_a_role_with_few_connections_saves_with_those(postgresql: Server, admin: Any) -> None:
    await empty(postgresql.address)
    await admin.execute("DROP ROLE IF EXISTS few")
    await admin.execute("CREATE ROLE few LOGIN CONNECTION LIMIT 2")
    await admin.execute("GRANT ringcast TO few")
    await admin.execute("ALTER ROLE few SET role = ringcast")
    store = store_at(postgresql.address.replace("ringcast@", "few@"))
    await store.open()
    assert await asyncio.gather(*(claim(store, f"r{number}") for number in range(50))) == [1] * 50
    await store.close()
    await admin.execute("DROP ROLE few")


async def test_an_unsendable_write_fails_alone(store: Store) -> None:
    vers = {f"r{number}": await claim(store, f"r{number}") for number in range(9)}
    saving = [store.write(write(ver, id=id)) for id, ver in vers.items()]
    found = await asyncio.gather(*saving, store.write(write(1, id="half \ud800")), return_exceptions=True)
    refused = found.pop()
    assert isinstance(refused, StoreError)
    assert refused.certainty is NOT_SENT
    assert [one for one in found if isinstance(one, BaseException) or one.outcome is not Outcome.COMMITTED] == []


@pytest.mark.usefixtures("store")
async def test_a_plan_that_is_made_for_an_empty_table_scans_no_rows(admin: Any) -> None:
    ids = [f"r{number}" for number in range(32)]
    writes, columns = sql.writing_all([write(1, id=id) for id in ids])
    for statement, parts in ((writes, columns), (sql.ALL_REPLIES, [ids, ids])):
        plan = "\n".join(row[0] for row in await admin.fetch(f"EXPLAIN {statement}", *parts))
        assert "Seq Scan on ringcast_state" not in plan
        assert "Seq Scan on ringcast_reply" not in plan


async def test_items_are_not_scanned_after_an_analysis_of_their_empty_table(store: Store, admin: Any) -> None:
    ver = await claim(store)

    async def change(keys: range, value: bytes | None) -> None:
        nonlocal ver
        await commit(store, write(ver)._replace(items=tuple((str(key), value) for key in keys)), 5.0)
        ver += 1

    await change(range(1), b"")
    await admin.execute("ANALYZE ringcast_item")
    for key in range(1, 11):  # the server settles on a plan
        await change(range(key, key + 1), None)
    await change(range(1000), b"")
    await change(range(1000), None)
    await store.close()  # which sends the statistics
    counts = "SELECT n_tup_del, seq_tup_read FROM pg_stat_user_tables WHERE relname = 'ringcast_item'"
    async with asyncio.timeout(20):
        while (row := await admin.fetchrow(counts))["n_tup_del"] < 1000:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    assert row["seq_tup_read"] < 1000


async def test_the_table_of_items_is_checked_once_for_all_who_wait(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    checked: list[str] = []

    async def counting(connection: Any, name: str) -> str:
        checked.append(name)
        return await prepare_items(connection, name)

    monkeypatch.setattr("ringcast.runtime.stores.postgresql.store.prepare_items", counting)
    pages = await asyncio.gather(*(cast("Any", store).items(f"row {number}", None, 1) for number in range(300)))
    assert pages == [[]] * 300
    assert len(checked) == 1
