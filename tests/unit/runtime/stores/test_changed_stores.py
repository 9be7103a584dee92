"""What readers see after a class has given up its SQL view, or the store was restored."""

from __future__ import annotations

import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from typing import Any, cast

import asyncpg
import pytest

from ringcast import DurableActor, Node, stored_list
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.stores.conftest import address, empty


class Room(DurableActor[int], name="changed.Room"):
    history = stored_list(str, followed=True)

    async def say(self, *lines: str) -> None:
        await self.history.extend(lines)


def new_node(store: str) -> Node:
    return Node(store=store, discovery=[], hosts=[__name__])


def release(view: str | None) -> Any:
    """Make this module's `Ticket` a new class, as if the process had started with other code."""

    async def put(self: Any, value: int | None) -> None:
        if value is None:
            await self.context.delete_state()
        else:
            self.state = value

    body = {"__module__": __name__, "__orig_bases__": (DurableActor[int],), "put": put}
    cls = type("Ticket", (DurableActor,), body, name="changed.Ticket", sql_view=view)
    setattr(sys.modules[__name__], "Ticket", cls)  # noqa: B010
    return cls


async def keys_in_view(store: str) -> list[str]:
    query = "SELECT key FROM old_tickets ORDER BY 1"
    if store.startswith("sqlite"):
        with closing(sqlite3.connect(store.removeprefix("sqlite:///"))) as file:
            return [key for (key,) in file.execute(query)]
    connection = await cast("Any", asyncpg).connect(store)
    rows = await connection.fetch(query)
    await connection.close()
    return [key for (key,) in rows]


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
async def test_a_removed_view_loses_each_actor_that_is_saved_or_deleted(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    store = address(kind, request, tmp_path)
    await empty(store)
    cls = release("old_tickets")
    async with new_node(store) as node:
        for key in "abcd":
            await node.ref(cls, key).put(1)
    cls = release(None)
    async with new_node(store) as node:
        await node.ref(cls, "a").put(2)
        await node.ref(cls, "b").put(None)
        deleted = await invoke("state", "delete", "changed.Ticket", "c", "--yes", f"--node={node.address}")
        assert deleted.exit_code == 0, deleted.error
        assert await node.read(node.ref(cls, "a")) == 2
    assert await keys_in_view(store) == ['"d"']


async def say_and_read(store: str, lines: str, after: str | None) -> tuple[str, str]:
    """Add a line for each letter, and return what a reader gets up to the last of them, and its position."""
    async with new_node(store) as node:
        room = node.ref(Room, "lobby")
        await room.say(*lines)
        read = ""
        async with node.follow(room, Room.history, after=after) as inbox:
            while not read.endswith(lines[-1]):
                read += await anext(inbox)
            return read, inbox.position


async def test_a_position_starts_over_after_a_restore_and_continues_after_a_copy(tmp_path: Path) -> None:
    first, restored, copied, again = (f"sqlite:///{tmp_path}/{number}.db" for number in range(4))
    _, position = await say_and_read(first, "a", None)
    await invoke("store", "backup", tmp_path / "backup", "--store", first)
    _, position = await say_and_read(first, "bc", position)

    await invoke("store", "restore", tmp_path / "backup", "--store", restored)
    read, position = await say_and_read(restored, "xyz", position)
    assert read == "axyz"

    await invoke("store", "copy", restored, copied)
    read, position = await say_and_read(copied, "!", position)
    assert read == "!"

    await invoke("store", "restore", tmp_path / "backup", "--store", again)
    assert (await say_and_read(again, "12345", position))[0] == "a12345"
