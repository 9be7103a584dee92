"""Whatever happens to the application's connection, an order's rows, its state and its delivered messages agree.

A proxy stands before that connection. At each packet of a turn, before and after passing it on, it cuts the connection
or kills the node's process.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from ringcast import Node
from ringcast.runtime.durable.transactions.application_transaction import ApplicationTransaction
from ringcast.stores import Write
from tests.integration.tables.libraries import LIBRARIES, Database
from tests.integration.tables.orders import WAIT_LIMIT, WAYS, book, booked_and_audited, shop, warm_up
from tests.integration.tables.packet_proxy import Fault, packet_proxy
from tests.postgresql_pair import pgbouncer
from tests.servers import Server

pytestmark = pytest.mark.slow

SETUPS = [*LIBRARIES, *(f"{library} pooled" for library in LIBRARIES)]
"""In a pooled one, both the store and the application connect through PgBouncer in transaction mode."""

PACKETS_MIN = 12
"""A turn takes at least six round trips. Fewer faults would mean that the proxy has missed some."""


@contextlib.contextmanager
def address_for(setup: str, server: Server, database: Database) -> Iterator[str]:
    if not setup.endswith(" pooled"):
        yield database.address
        return
    with pgbouncer(server, "transaction", install=True) as pooler:
        yield database.address.replace(f":{server.port}/", f":{pooler.port}/")


def each_fault() -> Iterator[Fault]:
    return (Fault(packet, is_passed_on) for packet in itertools.count() for is_passed_on in (False, True))


async def counts(node: Node, database: Database, key: str) -> dict[str, int]:
    """Return how often an order was booked, by each of the three witnesses."""
    booked, audited = await booked_and_audited(node, key)
    return {"rows": len(await database.numbers(key)), "state": booked, "messages": audited}


def agreeing_on(count: int) -> dict[str, int]:
    return {"rows": count, "state": count, "messages": count}


async def cut_at_each_packet(setup: str, way: str, address: str, database: Database) -> None:
    answers: dict[str, tuple[Fault, int]] = {}
    async with packet_proxy(address) as proxy, shop(setup, address, proxy.address) as node:
        for fault in each_fault():
            key = f"order-{len(answers)}"
            await warm_up(node, key)
            proxy.arm(fault)
            answer = await book(node, way, key)
            proxy.arm(None)
            if fault.struck_at is None:
                break
            answers[key] = fault, answer
        assert len(answers) >= 2 * PACKETS_MIN
        for key, (fault, answer) in answers.items():
            assert await counts(node, database, key) == agreeing_on(answer), f"they disagree after a cut {fault}"
        # Only a call is left to its caller, who has been told both outcomes.
        assert {answer for _, answer in answers.values()} == ({0, 1} if way == "call" else {1})
        assert node.stats()["state_fenced"] == 0
    print(f"{len(answers)} cuts")


@pytest.mark.parametrize(
    ("setup", "way"),
    [
        pytest.param(setup, way, marks=pytest.mark.thorough if (setup, way) == ("sqlalchemy+asyncpg", "call") else ())
        for setup in SETUPS
        for way in WAYS
    ],
)
async def test_a_cut_at_each_packet(setup: str, way: str, server: Server, database: Database) -> None:
    with address_for(setup, server, database) as address:
        await cut_at_each_packet(setup, way, address, database)


@pytest.mark.parametrize("way", WAYS)
async def test_the_cuts_find_a_lost_commit_that_is_retried_on_the_stores_connection(
    way: str, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def retry(self: ApplicationTransaction, write: Write, error: Exception) -> None:
        await self._close()
        await self._cell.store.write(write)

    monkeypatch.setattr(ApplicationTransaction, "_resolve_lost_commit", retry)
    with pytest.raises(AssertionError, match=r"(?s)they disagree after a cut .*'rows': 0"):
        await cut_at_each_packet("sqlalchemy+asyncpg", way, database.address, database)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("setup", SETUPS)
async def test_a_connection_that_goes_silent_at_the_commit(
    setup: str, way: str, server: Server, database: Database
) -> None:
    """The server hears nothing more and holds the actor's row, or the node never hears that it has committed."""
    with address_for(setup, server, database) as address:
        async with packet_proxy(address) as proxy, shop(setup, address, proxy.address, store_timeout=3) as node:
            for is_passed_on in (False, True):
                key = f"order-{is_passed_on}"
                await warm_up(node, key)
                proxy.arm(Fault(0, is_passed_on, counts_from=b"COMMIT", goes_silent=True))
                answer = await book(node, way, key)
                assert proxy.struck.is_set()
                assert answer == (1 if is_passed_on or way != "call" else 0)
                assert await counts(node, database, key) == agreeing_on(answer)
            assert await database.open_transactions() == 0


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("setup", SETUPS)
async def test_a_kill_at_each_packet(
    setup: str, way: str, server: Server, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RINGCAST_STORE_SHARED", "yes")  # each node is a new cluster, and must not wait for the dead
    with address_for(setup, server, database) as address:
        outcomes = await kill_at_each_packet(setup, way, address)
        assert len(outcomes) >= 2 * PACKETS_MIN
        async with shop(setup, address, address) as node:
            booked: set[int] = set()
            for key, (fault, was_answered) in outcomes.items():
                if way == "call":
                    found = await counts(node, database, key)
                    booked.add(found["state"])
                    assert found == agreeing_on(1 if was_answered else found["state"]), f"after a kill {fault}"
                assert await book(node, way, key) == 1  # under the same idempotency key
                assert await counts(node, database, key) == agreeing_on(1), f"after a kill {fault}"
            assert booked == ({0, 1} if way == "call" else set())
    print(f"{len(outcomes)} kills")


async def kill_at_each_packet(setup: str, way: str, address: str) -> dict[str, tuple[Fault, bool]]:
    """Kill a new node at each packet. Return each order's fault, and whether its caller had got the answer."""
    outcomes: dict[str, tuple[Fault, bool]] = {}
    async with packet_proxy(address) as proxy:
        program = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", "from tests.integration.tables.orders import main; main()"),
            *(setup, address, proxy.address, way),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            cwd=Path(__file__).parents[3],
            start_new_session=True,
        )
        commands, replies = program.stdin, program.stdout
        assert commands is not None
        assert replies is not None
        try:
            earlier = "none"
            # The number of packets can vary behind a pooler, so counting alone may miss the answer to the commit.
            after_the_commit = Fault(1, is_passed_on=False, counts_from=b"COMMIT")
            for fault in itertools.chain([after_the_commit], each_fault()):
                key = f"order-{len(outcomes)}"
                async with asyncio.timeout(WAIT_LIMIT):
                    commands.write(f"{key} {earlier}\n".encode())
                    fault.action = partial(os.kill, int(await replies.readline()), signal.SIGKILL)
                    proxy.arm(fault)
                    commands.write(b"go\n")
                    was_answered = await replies.readline() == b"1\n"
                    if fault.struck_at is None:
                        break
                    if was_answered:
                        assert await replies.readline() == b"ended\n"
                outcomes[key] = fault, was_answered
                earlier = key
        finally:
            os.killpg(program.pid, signal.SIGKILL)
            await program.communicate()
    return outcomes
