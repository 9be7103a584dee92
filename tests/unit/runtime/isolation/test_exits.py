"""What the ``__exit__`` of an isolated object is told about its actor's end."""

from __future__ import annotations

import asyncio
import contextlib
import sqlite3
from collections.abc import Generator
from pathlib import Path

import pytest

from ringcast import Actor, ActorStopped, props, tell
from ringcast.testing import cluster, simulated


def insert(connection: sqlite3.Connection) -> None:
    connection.execute("insert into stock values (1)")


class Stock(Actor):
    """Leaves a transaction open, which the connection's ``__exit__`` commits or rolls back."""

    def __init__(self, path: str = "", fails_to_start: bool = False) -> None:
        self.path = path or self.context.key
        self.fails_to_start = fails_to_start

    async def on_start(self) -> None:
        self.db = await self.context.isolate(sqlite3.connect, self.path)
        if self.fails_to_start:
            await self.add(fails=True)

    async def add(self, fails: bool) -> None:
        await self.db.call(insert)
        if fails:
            raise KeyError("middle")


@pytest.mark.filterwarnings("ignore:unclosed database:ResourceWarning")  # a simulated process never exits
@pytest.mark.parametrize(
    ("end", "rows"), [("keyed fails", 0), ("spawned fails", 0), ("start fails", 0), ("stop", 1), ("leave", 1)]
)
@simulated
async def test_only_an_actor_that_has_not_failed_commits(tmp_path: Path, end: str, rows: int) -> None:
    path = str(tmp_path / "stock.db")
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.execute("create table stock(count)")

    async with cluster(1) as c:
        if end == "keyed fails":
            await tell(c.ref(Stock, path).add, True)
        elif end == "spawned fails":
            await tell((await c.node(0).spawn(props(Stock, path))).add, True)
        elif end == "start fails":
            with pytest.raises((KeyError, ActorStopped)):
                await (await c.node(0).spawn(props(Stock, path, True))).add(False)
        else:
            await c.ref(Stock, path).add(False)
            if end == "stop":
                await c.node(0).run(lambda node: node.stop(node.ref(Stock, path)))
        await asyncio.sleep(1)

    with contextlib.closing(sqlite3.connect(path)) as connection:
        assert connection.execute("select count(*) from stock").fetchone() == (rows,)


@contextlib.contextmanager
def heating(switch: Path) -> Generator[None]:
    switch.write_text("on")
    yield
    switch.write_text("off")


class Heater(Actor):
    async def on_start(self) -> None:
        await self.context.isolate(heating, Path(self.context.key))

    async def fail(self) -> None:
        raise KeyError("middle")


@simulated
async def test_a_generator_without_finally_cleans_up_after_a_failure(tmp_path: Path) -> None:
    switch = tmp_path / "switch"
    async with cluster(1) as c:
        await tell(c.ref(Heater, str(switch)).fail)
        await asyncio.sleep(1)
    assert switch.read_text() == "off"
