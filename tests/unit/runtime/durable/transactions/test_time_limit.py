"""A turn that exceeds ``transaction_timeout`` uses a try, and one that loses its connection otherwise does not.

A stand-in raises what asyncpg raises, so these tests need no PostgreSQL 17. The integration tests use a real server.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any, cast

import pytest

from ringcast import DurableActor, StoreError, handler
from ringcast.runtime.durable.transactions import sources
from ringcast.runtime.durable.transactions.drivers import CallableDriver
from ringcast.testing import cluster, simulated
from tests.fake_tables import FakeTables

asyncpg = pytest.importorskip("asyncpg")

tables = FakeTables[int]()
errors: list[Exception] = []
"""What the next attempts raise, two seconds into their transactions."""


class Report(DurableActor[None], name="time_limits.Report"):
    async def write(self) -> None:
        session: Any = await self.context.transaction(tables)
        if errors:
            await asyncio.sleep(2)
            session.link.is_closed = True
            raise errors.pop()

    @handler(resumable=True)
    async def build(self) -> None:
        await self.context.step("write", self.write)


@pytest.mark.parametrize(
    ("setting", "statement", "closing_sqlstate", "uses_a_try"),
    [
        ("1s", "SELECT 1", None, True),
        ("0", "SELECT 1", "25P04", True),
        ("1min", "SELECT 1", None, False),
        ("0", "SELECT 1", None, False),
        ("0", "SELECT 1", "57P01", False),
        ("0", "SET LOCAL transaction_timeout = '1s'", None, True),
        ("0", "set transaction_timeout to 1500;", None, True),
        ("0", "SELECT set_config('transaction_timeout', '1.5 s', true)", None, True),
        ("0", "SET LOCAL transaction_timeout = '1min'", None, False),
        ("1s", "SET LOCAL transaction_timeout = 0", None, False),
    ],
)
@simulated
async def test_only_a_connection_that_the_limit_has_ended_uses_a_try(
    setting: str, statement: str, closing_sqlstate: str | None, uses_a_try: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    class DriverWithLimit(CallableDriver):
        async def begin(self, idle_seconds: float) -> None:
            await super().begin(idle_seconds)
            link = SimpleNamespace(server_version=17, is_closed=False, has_left_transaction=False, may_be_waiting=False)
            self.link = cast("Any", link)
            self.session.link = link

        def watch_statements(self, listener: Callable[[str], None]) -> None:
            listener(statement)

        async def fetch_value(self, statement: str, parameters: Sequence[Any]) -> Any:
            return setting

    monkeypatch.setattr(sources, "CallableDriver", DriverWithLimit)
    error = asyncpg.ConnectionDoesNotExistError("connection was closed in the middle of operation")
    if closing_sqlstate is not None:
        error.__cause__ = asyncpg.PostgresError.new({"C": closing_sqlstate, "M": "terminating connection"})
    errors[:] = [error]

    async with cluster(1, hosts=[__name__]) as c:
        if uses_a_try:
            with pytest.raises(StoreError, match="transaction_timeout"):
                await c.ref(Report, 1).build()
        else:
            await c.ref(Report, 1).build()
    assert not errors
