"""psql and sqlite3 read a class's SQL view, which nobody can write, and which takes nobody's place or rights."""

from __future__ import annotations

import asyncio
import enum
import functools
import json
import re
import subprocess
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import pydantic
import pytest

from ringcast import DurableActor, Node, NodeConfig, stored_list
from ringcast.errors import StoreError
from ringcast.stores import store_at
from tests.servers import postgresql_server, program, redis_server
from tests.unit.runtime.cli.beside_nodes import invoke

pytestmark = [pytest.mark.slow, pytest.mark.thorough]

VIEW = '''"Open ""tickets"" {x}; --"'''


class Status(enum.StrEnum):
    OPEN = "open"


class Case(pydantic.BaseModel):
    status: Status = Status.OPEN
    subject: str = ""
    hours: float = 0.0
    limit: timedelta = timedelta(days=1)


class Ticket(DurableActor[Case], name="views.Tick'et\\", sql_view='Open "tickets" {x}; --'):
    comments = stored_list(bytes)

    async def put(self, subject: str, hours: float) -> None:
        self.state = Case(subject=subject, hours=hours)
        await self.comments.append(b"\xff")


class Draft(Ticket, name="views.Draft"):
    """Has no view of its own, and is not in its base's."""


class Line(pydantic.BaseModel):
    words: list[str]

    @pydantic.computed_field  # type: ignore[prop-decorator]
    @functools.cached_property
    def length(self) -> int:
        return len(self.words)

    @pydantic.field_serializer("words")
    def _take_last(self, words: list[str]) -> str:
        """Write one word, and change the record, as no serializer should."""
        if words[0] == "fickle":
            words.reverse()
            return words[0]
        return words[-1]


class Minutes(pydantic.BaseModel):
    lines: list[Line] = []


class Meeting(DurableActor[Minutes], name="views.Meeting", sql_view="meetings"):
    async def note(self, first: str, last: str) -> None:
        self.state.lines.append(Line(words=[first, last]))

    async def extend_first(self, word: str) -> None:
        self.state.lines[0].words.append(word)


@pytest.fixture(scope="module")
def postgresql() -> Iterator[str]:
    with postgresql_server() as server:
        yield server.address


async def sql(store: str, statement: str) -> str:
    """Return what the database's own shell prints, errors included."""
    if store.startswith("sqlite"):
        words = [program("sqlite3"), store.removeprefix("sqlite:///")]
    else:
        words = [program("psql"), "-XAtq", store.partition("?")[0]]
    done = await asyncio.to_thread(subprocess.run, words, input=statement, capture_output=True, text=True, check=False)
    return (done.stdout + done.stderr).strip()


async def fresh(kind: str, request: pytest.FixtureRequest, folder: Path) -> str:
    if kind == "sqlite":
        return f"sqlite:///{folder / uuid4().hex}.db"
    server: str = request.getfixturevalue("postgresql")
    name = f"d{uuid4().hex}"
    assert not await sql(server, f"CREATE DATABASE {name}")
    return server.removesuffix("postgres") + name


def node_on(store: str) -> Node:
    return Node(discovery=[], hosts=[__name__], store=store, config=NodeConfig(task_slots=0))


def lack(node: Node) -> str:
    return "".join(line for line in node._parts.durable.indexing.unfinished() if "Ticket has no sql_view" in line)


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
async def test_the_view_is_exact_and_read_only_also_after_a_restore(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    store, restored = [await fresh(kind, request, tmp_path) for _ in range(2)]
    report = f"SELECT state->>'status', count(*), sum(CAST(state->>'hours' AS real)) FROM {VIEW} GROUP BY 1;"
    async with node_on(store) as node:
        assert await sql(store, f"SELECT count(*) FROM {VIEW};") == "0"
        await node.ref(Ticket, ("a\x00\n", UUID(int=1))).put("é\x00\n", float("nan"))
        key, state = map(json.loads, (await sql(store, f"SELECT key, state FROM {VIEW};")).split("|"))
        assert key == ["a\ufffd\n", str(UUID(int=1))]
        assert state == {"status": "open", "subject": "é\ufffd\n", "hours": None, "limit": "P1D"}
        for cls, number, hours in ((Ticket, 1, 9.0), (Ticket, 1, 1.5), (Ticket, 2, 4.0), (Draft, 3, 8.0)):
            await node.ref(cls, number).put("printer", hours)
        assert await sql(store, report) == "open|3|5.5"
        await node.erase(node.ref(Ticket, 2))
        assert "cannot" in await sql(store, f"DELETE FROM {VIEW};")
    assert (await invoke("store", "backup", tmp_path / "backup", "--store", store)).exit_code == 0
    assert (await invoke("store", "restore", tmp_path / "backup", "--store", restored)).exit_code == 0
    for where in (store, restored):
        async with node_on(where) as node:
            assert (await sql(where, report), lack(node)) == ("open|2|1.5", "")


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
async def test_the_view_of_large_states_that_are_saved_often_is_exact(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    store = await fresh(kind, request, tmp_path)

    async def hold(meeting: Meeting, key: int) -> dict[str, Any]:
        lines: list[dict[str, Any]] = []
        for number in range(8 + key):
            last = f"{key} {number} " * 200
            await meeting.note("fickle" if number % 2 else "calm", last)
            lines.append({"words": last, "length": 2})
        await meeting.extend_first("more")
        return {"lines": [{"words": "more", "length": 3}, *lines[1:]]}

    async with node_on(store) as node:
        expected = await asyncio.gather(*(hold(node.ref(Meeting, key), key) for key in range(4)))
    found = await sql(store, "SELECT state FROM meetings ORDER BY key;")
    assert [json.loads(line) for line in found.splitlines()] == expected


class Blob(DurableActor[dict[str, bytes]], name="views.Blob", sql_view="blobs"):
    async def put(self, data: bytes) -> None:
        self.state = {"data": data}


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
async def test_a_view_with_bytes_as_text_is_rebuilt(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = await fresh(kind, request, tmp_path)
    report = "SELECT state->>'data' FROM blobs ORDER BY key;"
    with monkeypatch.context() as former:
        former.setattr("ringcast.actors.index_tokens._JSON_FORM", 1)
        former.setattr("ringcast.runtime.durable.indexes.entries.json_bytes", lambda *_: b'{"data":"ab"}')
        async with node_on(store) as node:
            await node.ref(Blob, 1).put(b"ab")
            await node.ref(Blob, 2).put(b"\xab")
    assert await sql(store, report) == "ab\nab"
    async with node_on(store), asyncio.timeout(60):
        while await sql(store, report) != "6162\nab":
            pass


async def test_postgresql_parses_a_large_state_once_for_a_save(request: pytest.FixtureRequest, tmp_path: Path) -> None:
    store = await fresh("postgresql", request, tmp_path)
    counting = """CREATE SEQUENCE firings;
        CREATE FUNCTION count_firing() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN PERFORM nextval('firings'); RETURN NEW; END $$;
        CREATE TRIGGER like_ringcast_parse BEFORE INSERT OR UPDATE ON ringcast_item FOR EACH ROW
        WHEN (NEW.key = '^json') EXECUTE PROCEDURE count_firing();"""
    async with node_on(store) as node:
        meetings = [node.ref(Meeting, key) for key in range(3)]
        await asyncio.gather(*(meeting.note("calm", "word " * 1000) for meeting in meetings))
        assert not await sql(store, counting)
        await asyncio.gather(*(meeting.note("calm", "in a group") for meeting in meetings))
        await meetings[0].note("calm", "alone")
    assert await sql(store, "SELECT last_value FROM firings;") == "4"


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
@pytest.mark.parametrize("what", ["TABLE", "VIEW"])
async def test_it_replaces_nothing(kind: str, what: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    store = await fresh(kind, request, tmp_path)
    assert not await sql(store, f"CREATE {what} {VIEW} AS SELECT 7 AS mine;")
    async with node_on(store) as node:
        await node.ref(Ticket, 1).put("printer", 1)
        assert "is left as it is" in lack(node)
        assert await sql(store, f"SELECT * FROM {VIEW};") == "7"


async def test_visitors_are_kept_out_and_a_role_without_the_right_gets_the_statement(
    request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    store = await fresh("postgresql", request, tmp_path)
    grants = "ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon, app; CREATE SCHEMA desk; GRANT USAGE ON SCHEMA desk"
    assert not await sql(store, f"CREATE ROLE anon; CREATE ROLE app LOGIN; {grants} TO anon, app;")
    address, as_visitor = f"{store}?schema=desk", f"SET ROLE anon; SELECT * FROM desk.{VIEW};"
    async with node_on(address) as node:
        await node.ref(Ticket, 1).put("printer", 1)
    assert "permission denied" in await sql(store, as_visitor)
    undo = "DROP FUNCTION desk.ringcast_parse CASCADE; ALTER TABLE desk.ringcast_item DROP COLUMN parsed CASCADE;"
    await sql(store, undo)
    async with node_on(address.replace("//ringcast@", "//app@")) as node:
        await node.ref(Ticket, 2).put("printer", 2)
        assert "ERROR" not in await sql(store, lack(node).partition("run:\n")[2])
        assert await sql(store, f"SELECT key FROM desk.{VIEW} ORDER BY 1;") == "1\n2"
        assert "permission denied" in await sql(store, as_visitor)
        async with asyncio.timeout(60):
            while lack(node):  # noqa: ASYNC110
                await asyncio.sleep(0.1)


async def test_nodes_may_create_views_at_once(request: pytest.FixtureRequest, tmp_path: Path) -> None:
    address = await fresh("postgresql", request, tmp_path)
    stores: list[Any] = [store_at(address) for _ in range(4)]
    try:
        await asyncio.gather(*(store.open() for store in stores))
        await asyncio.gather(*(store.create_view(f"v{at % 2}", f'["{at % 2}",') for at, store in enumerate(stores)))
        assert await sql(address, "SELECT count(*) FROM v0, v1;") == "0"
        with pytest.raises(StoreError, match="is left as it is"):
            await stores[0].create_view("v0", '["another class",')
    finally:
        await asyncio.gather(*(store.close() for store in stores))


async def test_redis_says_that_it_has_no_views() -> None:
    with redis_server() as server:
        async with node_on(server.address) as node:
            await node.ref(Ticket, 1).put("printer", 1)
            assert re.search(r"Ticket has no sql_view=.*: Redis .* has no SQL views", lack(node))


@pytest.mark.parametrize("name", ["", "é" * 32, "a\x00", "Ringcast_item", True])
def test_a_wrong_name_is_refused(name: Any) -> None:
    with pytest.raises(TypeError, match="sql_view="):
        type("Wrong", (Ticket,), {}, sql_view=name)
