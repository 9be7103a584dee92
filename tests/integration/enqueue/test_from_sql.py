"""``ringcast_send`` lets a granted role reach the handlers with ``from_sql=True``, and nothing else."""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Any, cast
from urllib.parse import urlsplit
from uuid import UUID, uuid4

import asyncpg
import pytest
import structlog

from ringcast import DurableActor, Node, NodeConfig, RunHandle
from ringcast.testing import wait_for_sent_work
from tests.integration.enqueue.shop import TIMEOUT, Database, Ledger, connected, recorded
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import eventually

pytestmark = pytest.mark.slow

errors = cast("Any", asyncpg)
SEND = "SELECT ringcast_send($1, $2::text, $3, $4)"
TEXT_KEYS = "EXECUTE ON FUNCTION ringcast_send(text, text, text, jsonb)"

started: list[object] = []


class Vault(DurableActor[int], name="enqueue.Vault"):
    """Has no handler for SQL."""

    async def on_start(self) -> None:
        started.append(self.context.key)

    async def open(self) -> None:
        self.state += 1


async def state_command(node: Node, *words: str) -> Any:
    done = await invoke("state", *words, f"--node={node.address}", "--timeout=30", "--json")
    return json.loads(done.stdout)


@pytest.mark.smoke
async def test_a_trigger_sends_with_the_type_of_its_key(database: Database) -> None:
    admin, unique = database.admin, uuid4()
    async with database.node() as node:
        await admin.execute(
            """CREATE FUNCTION placed() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                PERFORM ringcast_send('enqueue.Ledger', NEW.id, 'record', jsonb_build_object('number', NEW.id));
                RETURN NEW;
            END $$;
            CREATE TRIGGER placed AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION placed()"""
        )
        await admin.execute("BEGIN; INSERT INTO orders VALUES (7); ROLLBACK; INSERT INTO orders VALUES (7)")
        moved = await admin.fetchval(
            """SELECT ringcast_send('enqueue.Ledger', '7', 'move', '{"to": {"city": "Oslo", "since": "2020-01-02"}}')"""
        )
        run = await admin.fetchval(
            """SELECT ringcast_send('enqueue.Ledger', $1::uuid, 'place', '{"number": 4}')""", unique
        )
        assert await recorded(node, "7", 1) == ["Oslo 2020"]
        assert await node.ref(Ledger, "7").entries() == [("Oslo 2020", moved)]
        assert await recorded(node, 7, 1) == [7]
        assert await recorded(node, unique, 1) == [4]
        assert await RunHandle(node.ref(Ledger, unique).place, run).result() == 8


@pytest.mark.parametrize(("key", "cast_to"), [('it\'s "ü"\n\\', "text"), (-5, "bigint"), (UUID(int=7), "uuid")])
async def test_sql_and_python_share_one_order(database: Database, key: object, cast_to: str) -> None:
    statement = (
        f"SELECT ringcast_send('enqueue.Ledger', $1::{cast_to}, 'record', jsonb_build_object('number', $2::int))"
    )
    async with database.node() as node:
        async with database.admin.transaction():
            for number in range(0, 300, 2):
                await database.admin.execute(statement, key, number)
                await node.send(database.admin, node.ref(Ledger, cast("Any", key)).record, number + 1)
        assert await recorded(node, key, 300) == list(range(300))


async def test_only_a_role_that_was_granted_the_function_may_call_it(database: Database) -> None:
    admin = database.admin
    await admin.execute("DO $$ BEGIN CREATE ROLE anon LOGIN; EXCEPTION WHEN duplicate_object THEN END $$")
    reporter = await database.role()
    await admin.execute(f"ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO anon, {urlsplit(reporter).username}")
    async with Node(discovery=[], store=database.address, hosts=[__name__]):
        assert await admin.fetchval("SELECT count(*) FROM pg_proc WHERE proname = 'ringcast_send'") == 0
    async with database.node():
        granted = await database.role(TEXT_KEYS)
    async with database.node(config=NodeConfig(max_state_bytes=5000)) as node:  # this replaces the function
        for address in (await database.role(), reporter, database.address.replace("//ringcast@", "//anon@")):
            async with connected(address) as stranger:
                with pytest.raises(errors.InsufficientPrivilegeError, match="ringcast_send"):
                    await stranger.execute(SEND, "enqueue.Ledger", "a", "record", '{"number": 1}')
        async with connected(granted) as connection:
            # The function runs as its owner, so the caller's own objects must not stand in for PostgreSQL's.
            await connection.execute("CREATE DOMAIN pg_temp.text AS pg_catalog.text CHECK (false)")
            await connection.execute("CREATE TEMPORARY TABLE ringcast_item ()")
            await connection.execute("""SELECT ringcast_send('enqueue.Ledger', 'a', 'record', '{"number": 2}')""")
            with pytest.raises(errors.InsufficientPrivilegeError):
                await connection.execute("SELECT FROM public.ringcast_item")
        assert await recorded(node, "a", 1) == [2]


@pytest.mark.parametrize("is_defined_first", [True, False])
async def test_a_class_that_is_sent_by_value_gets_the_function(database: Database, is_defined_first: bool) -> None:
    """A class of a notebook or of ``python -c`` is not among the names that a node hosts."""
    arguments = sys.executable, "-c", IN_A_NOTEBOOK, database.address, str(is_defined_first)
    program = await asyncio.create_subprocess_exec(*arguments)
    assert await program.wait() == 0


IN_A_NOTEBOOK = """
import asyncio, sys, asyncpg
from ringcast import DurableActor, Node, handler

def define():
    class Tally(DurableActor[int], name="cell.Tally"):
        @handler(from_sql=True)
        async def add(self) -> None:
            self.state += 1
    return Tally

async def main():
    connection = await asyncpg.connect(sys.argv[1])
    tally = define() if sys.argv[2] == "True" else None
    async with Node(discovery=[], store=sys.argv[1]) as node, asyncio.timeout(30):
        if tally is None:
            tally = define()
            while not await connection.fetchval("SELECT count(*) FROM pg_proc WHERE proname = 'ringcast_send'"):
                await asyncio.sleep(0.02)
        await connection.execute("SELECT ringcast_send('cell.Tally', 1, 'add')")
        while await node.read(node.ref(tally, 1)) != 1:
            await asyncio.sleep(0.02)

asyncio.run(main())
"""


async def test_the_function_rejects_what_is_past_a_limit(database: Database) -> None:
    async with database.node(config=NodeConfig(max_state_bytes=5000)) as node:
        for arguments, why in [
            (
                ("enqueue.Ledger", "a", "record", json.dumps({"number": 1, "padding": "x" * 5000})),
                "max_state_bytes=5000",
            ),
            (("enqueue.Ledger", "k" * 2000, "record", "{}"), "a key may have"),
            (("c" * 300, "a", "record", "{}"), "name of a class"),
            (("enqueue.Ledger", None, "record", "{}"), "NULL"),
        ]:
            with pytest.raises(errors.PostgresError, match=why):
                await database.admin.execute(SEND, *arguments)
        await database.admin.execute(SEND, "enqueue.Ledger", "k" * 1008, "record", '{"number": 1}')
        assert await recorded(node, "k" * 1008, 1) == [1]


async def test_what_does_not_fit_stops_nothing_and_is_the_operators_to_decide(database: Database) -> None:
    started.clear()
    misfits = [
        ("enqueue.Ledger", "record", '{"number": "many"}', "valid integer"),
        ("enqueue.Ledger", "record", '{"number": 1, "more": 2}', "Extra inputs"),
        ("enqueue.Ledger", "record", "[1]", "do not fit"),
        ("enqueue.Ledger", "wipe", "{}", "from_sql=True"),
        ("enqueue.Ledger", "on_start", "{}", "has no handler"),
        ("enqueue.Vault", "open", "{}", "from_sql=True"),
        ("ringcast:Queue", "add", "{}", "from_sql=True"),
        ("enqueue.Leger", "record", '{"number": 1}', "hosts a class named"),
    ]
    async with database.node(hosts=(__name__,)) as node:
        await database.admin.execute(SEND, "enqueue.Ledger", "a", "record", '{"number": 1}')
        ids = [await database.admin.fetchval(SEND, name, "a", method, body) for name, method, body, _ in misfits]
        await database.admin.execute(SEND, "enqueue.Ledger", "a", "record", '{"number": 2}')
        assert await recorded(node, "a", 2) == [1, 2]
    for _ in range(2):  # after a restart, and after a retry, which checks again
        async with database.node(hosts=(__name__,)) as node:
            await eventually(lambda: node.stats()["messages_put_aside"] == len(misfits) - 1, TIMEOUT)
            # A message that the previous node delivered as it stopped counts as waiting until it is delivered again.
            with pytest.raises(AssertionError, match="sent work has failed"):
                await wait_for_sent_work(node, within=TIMEOUT)
            listed = await state_command(node, "unsent")
            assert (listed["waiting"], listed["put_aside"]) == (1, len(misfits) - 1)
            by_id = {one["id"]: one for one in listed["messages"]}
            for id, (_, method, _, why) in zip(ids, misfits, strict=True):
                assert (by_id[id]["method"], why in by_id[id]["error"]) == (method, True), by_id[id]
            assert sorted((await state_command(node, "retry", *ids))["ids"]) == sorted(ids)
    async with database.node(hosts=(__name__,)) as node:
        await eventually(lambda: node.stats()["messages_put_aside"] == len(misfits) - 1, TIMEOUT)
        assert sorted((await state_command(node, "drop", "--yes", *ids))["ids"]) == sorted(ids)
        assert (await state_command(node, "unsent"))["messages"] == []
        assert await recorded(node, "a", 2) == [1, 2]
    assert started == []


async def test_a_node_that_may_not_create_the_function_says_what_to_run(database: Database) -> None:
    async with Node(discovery=[], store=database.address, hosts=[]):
        pass
    limited = await database.role("ALL ON ringcast_state, ringcast_reply, ringcast_store, ringcast_item")
    with structlog.testing.capture_logs() as logs:
        async with database.node(store=limited):
            pass
    [advice] = [line["error"] for line in logs if "ringcast_send" in line["event"]]
    await database.admin.execute(advice.partition("in one transaction:\n")[2].rpartition(";")[0])
    with structlog.testing.capture_logs() as logs:
        async with database.node(store=limited) as node:
            await database.admin.execute(SEND, "enqueue.Ledger", "a", "record", '{"number": 1}')
            assert await recorded(node, "a", 1) == [1]
    assert not [line for line in logs if "ringcast_send" in line["event"]]
