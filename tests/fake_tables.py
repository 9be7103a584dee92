"""A stand-in for an application's database, for tests on the memory store and for the swarm.

A `FakeTables` is a source for `context.transaction`, and its sessions can also be given to `send`.
"""

from __future__ import annotations

from collections.abc import Callable


class FakeTables[Row]:
    """The committed rows. Calling it opens a session, as calling an `async_sessionmaker` does."""

    def __init__(self) -> None:
        self.rows: list[Row] = []
        self.open_sessions = 0
        self.check: Callable[[list[Row]], None] = lambda rows: None
        """Called with a session's new rows before they commit. It may raise, like a deferred constraint."""

    def __call__(self) -> FakeSession[Row]:
        self.open_sessions += 1
        return FakeSession(self)


class FakeSession[Row]:
    """Collects rows, and adds all of them to the tables when it commits.

    `commit` never suspends, so no simulated kill can fall between the rows and what is committed with them.
    """

    def __init__(self, tables: FakeTables[Row]) -> None:
        self._tables = tables
        self._pending: list[Row] = []
        self.is_closed = False

    def add(self, row: Row) -> None:
        if self.is_closed:
            raise RuntimeError("the session is closed")
        self._pending.append(row)

    async def commit(self) -> None:
        rows = self._pending
        self._pending = []
        self._tables.check(rows)
        self._tables.rows.extend(rows)

    async def rollback(self) -> None:
        self._pending = []

    async def close(self) -> None:
        if not self.is_closed:
            self._tables.open_sessions -= 1
        self.is_closed = True
        self._pending = []
