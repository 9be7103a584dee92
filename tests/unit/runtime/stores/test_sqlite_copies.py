"""An SQLite file that is copied, replaced, deleted or overwritten while in use, or restored from a backup."""

from __future__ import annotations

import os
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ringcast.errors import NOT_SENT, StoreError
from ringcast.runtime.stores import Claim, Outcome, Write
from ringcast.runtime.stores.sqlite.mark import Header, read_header
from ringcast.runtime.stores.sqlite.store import SQLiteStore
from tests.faults.chaos.writes import on_disk


@asynccontextmanager
async def opened(path: Path) -> AsyncIterator[SQLiteStore]:
    store = SQLiteStore(path)
    await store.open()
    try:
        yield store
    finally:
        await store.close()


async def save(store: SQLiteStore, payload: bytes, row: str = "ann") -> None:
    claimed = await store.claim(Claim(row, "one", 1, "node"))
    assert claimed is not None
    written = await store.write(Write(row, claimed.ver, os.urandom(16), 1, payload))
    assert written.outcome is Outcome.COMMITTED


async def payload_in(path: Path, row: str = "ann") -> bytes | None:
    """Return the state that a node reads from a file."""
    async with opened(path) as store:
        claimed = await store.claim(Claim(row, "one", 1, "node"))
        assert claimed is not None
        return claimed.payload


async def refused(path: Path) -> str:
    """Return the error message from opening a file, which must stay unchanged."""
    before = {name: name.read_bytes() for name in path.parent.iterdir() if name.is_file()}
    with pytest.raises(StoreError) as caught:
        async with opened(path):
            pass
    assert caught.value.certainty is NOT_SENT
    assert {name: name.read_bytes() for name in path.parent.iterdir() if name.is_file()} == before
    return str(caught.value)


@pytest.fixture
def here(tmp_path: Path) -> Path:
    return tmp_path / "state.db"


@pytest.fixture
def there(tmp_path: Path) -> Path:
    (tmp_path / "elsewhere").mkdir()
    return tmp_path / "elsewhere" / "copy.db"


async def copied_back(store: SQLiteStore) -> None:
    """Run a checkpoint, as the store does when the WAL has grown."""
    await store._do(lambda _: store._file.checkpoint())


# ---- copies --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("times", [0, 1, 3])
async def test_a_copy_without_its_log_is_refused_and_says_how_to_make_one(here: Path, there: Path, times: int) -> None:
    async with opened(here) as store:
        for _ in range(times):
            await save(store, b"early")
            await copied_back(store)
        await save(store, b"late")
        shutil.copy(here, there)
        said = await refused(there)
        assert ".backup" in said
        assert f"{there}-wal" in said
        shutil.copy(f"{here}-wal", f"{there}-wal")
        assert await payload_in(there) == b"late", "with its log it is whole, also without the other file"


async def test_a_copy_is_known_while_another_node_continues(here: Path, there: Path) -> None:
    async with opened(here) as one:
        async with opened(here) as two:
            await save(two, b"100")
        await save(one, b"200")
        shutil.copy(here, there)
        await refused(there)
    shutil.copy(here, there)
    assert await payload_in(there) == b"200", "nobody has it open: the file is all there is"


async def test_an_incomplete_copy_can_be_accepted_explicitly(here: Path, there: Path) -> None:
    async with opened(here) as store:
        await save(store, b"early")
        await copied_back(store)
        await save(store, b"late")
        shutil.copy(here, there)
    said = await refused(there)
    cure = "PRAGMA user_version = 0"
    assert cure in said
    with closing(sqlite3.connect(there)) as connection:
        connection.execute(cure)
    assert await payload_in(there) == b"early"


def by_backup(source: sqlite3.Connection, there: Path) -> None:
    with closing(sqlite3.connect(there)) as target:
        source.backup(target)


def by_vacuum(source: sqlite3.Connection, there: Path) -> None:
    source.execute("VACUUM INTO ?", (str(there),))


def by_dump(source: sqlite3.Connection, there: Path) -> None:
    with closing(sqlite3.connect(there)) as target:
        target.executescript("\n".join(source.iterdump()))


@pytest.mark.parametrize("back_up", [by_backup, by_vacuum, by_dump])
async def test_a_backup_that_sqlite_makes_is_whole(
    here: Path, there: Path, back_up: Callable[[sqlite3.Connection, Path], None]
) -> None:
    async with opened(here) as store:
        await save(store, b"100")
        with closing(sqlite3.connect(here)) as source:
            back_up(source, there)
        await save(store, b"200")
    shutil.copy(there, here)
    assert await payload_in(here) == b"100"


async def test_a_backup_during_a_checkpoint_is_complete(
    here: Path, there: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """During a checkpoint, readers see the mark too."""
    async with opened(here) as store:
        await save(store, b"100")

        def back_up_now(path: Path) -> Header | None:
            with closing(sqlite3.connect(path)) as source:
                assert source.execute("PRAGMA user_version").fetchone() != (0,)
                by_backup(source, there)
            return read_header(path)

        monkeypatch.setattr("ringcast.runtime.stores.sqlite.mark.read_header", back_up_now)
        await copied_back(store)
        monkeypatch.undo()
    assert await payload_in(there) == b"100"


# ---- what a kill leaves --------------------------------------------------------------------------------

KILLED = """
import asyncio, os, signal, sys
from pathlib import Path
from ringcast.runtime.stores import Claim, Write
from ringcast.runtime.stores.sqlite import mark as sqlite_mark, store as sqlite
from ringcast.runtime.stores.sqlite import SQLiteStore

async def main(path, when):
    store = SQLiteStore(path)
    await store.open()
    ver = (await store.claim(Claim("ann", "one", 1, "node"))).ver
    await store.write(Write("ann", ver, os.urandom(16), 1, b"100"))
    def die(*_):
        os.kill(os.getpid(), signal.SIGKILL)
    if when == "copied back":
        sqlite_mark.read_header = die
    elif when == "marked":
        store._file._connection.set_trace_callback(lambda said: "checkpoint" in said and die())
    else:
        die()
    await store._do(lambda _: store._file.checkpoint())

asyncio.run(main(Path(sys.argv[1]), sys.argv[2]))
"""


def killed(path: Path, when: str) -> None:
    """Save state in a subprocess that then kills itself."""
    done = subprocess.run([sys.executable, "-c", KILLED, str(path), when], capture_output=True, text=True, check=False)
    assert done.returncode < 0, done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("when", ["saved", "marked", "copied back"])
async def test_a_file_that_a_kill_left_opens_wherever_the_node_was(here: Path, there: Path, when: str) -> None:
    killed(here, when)
    shutil.copy(here, there)
    await refused(there)
    with closing(sqlite3.connect(here)) as tool:  # which copies the log back, and deletes it
        tool.execute("SELECT * FROM ringcast_state").fetchall()
    assert await payload_in(here) == b"100"


async def test_a_file_of_the_first_release_opens_as_it_was_left(here: Path, there: Path) -> None:
    """The file has no marks, either after a clean close or with the WAL left by a kill."""
    async with opened(here) as store:
        await save(store, b"100")
    with closing(sqlite3.connect(here, isolation_level=None)) as first:
        for statement in ("PRAGMA user_version = 0", "PRAGMA application_id = 0", "DROP TABLE ringcast_log"):
            first.execute(statement)
        first.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        first.execute("UPDATE ringcast_state SET payload = ?", (b"200",))
        shutil.copy(here, there)
        shutil.copy(f"{here}-wal", f"{there}-wal")
    assert await payload_in(there) == b"200"
    assert await payload_in(here) == b"200"


async def test_a_mark_left_by_a_failed_checkpoint_is_cleared_on_close(here: Path, there: Path) -> None:
    """Simulate a disk that fills up during the checkpoint."""
    async with opened(here) as store:
        await save(store, b"100")

        def forbid(action: int, what: str | None, *_: str | None) -> int:
            return (
                sqlite3.SQLITE_DENY if (action, what) == (sqlite3.SQLITE_INSERT, "ringcast_log") else sqlite3.SQLITE_OK
            )

        connection = store._file._connection
        connection.set_authorizer(forbid)
        await copied_back(store)
        connection.set_authorizer(None)
        assert connection.execute("PRAGMA user_version").fetchone() != (0,)
        await save(store, b"200")
        shutil.copy(here, there)
        await refused(there)
    assert await payload_in(here) == b"200"


# ---- another file in its place -------------------------------------------------------------------------


def without_log(path: Path) -> Path:
    """Delete the files that belong to a database."""
    for end in ("-wal", "-shm"):
        Path(f"{path}{end}").unlink()
    return path


def replace(here: Path, other: Path) -> None:
    other.replace(here)


def delete(here: Path, other: Path) -> None:
    here.unlink()


def write_over(here: Path, other: Path) -> None:
    shutil.copyfile(other, here)


@pytest.mark.parametrize(
    ("change", "said"),
    [(replace, "was replaced by another file"), (delete, "was deleted"), (write_over, "was written over")],
)
async def test_outside_changes_to_an_open_file_are_detected_before_a_save(
    here: Path, there: Path, change: Callable[[Path, Path], None], said: str
) -> None:
    async with opened(here) as store:
        await save(store, b"100")
        with closing(sqlite3.connect(here)) as source:
            by_backup(source, there)
        await copied_back(store)
        await save(store, b"200")
        (older,) = on_disk(there)
        change(here, there)
        asked = (
            store.claim(Claim("ann", "one", 1, "node")),
            store.write(Write("ann", 3, os.urandom(16), 1, b"300")),
            store.reply("ann", "key", 0.0),
            store.due(1.0, None, 1),
            store.prune(0.0),
        )
        for one in asked:
            with pytest.raises(StoreError, match=said) as caught:
                await one
            assert caught.value.certainty is NOT_SENT
    if change is delete:
        assert "its log is still there" in await refused(here), "nobody begins anew without a word"
        return
    assert on_disk(here) == [older], "what was put there is left as it is"
    assert "do not belong together" in await refused(here), "the log of the other one is still there"
    without_log(here)
    shutil.copy(here, there)  # this process still has the other one open, as a node that has ended has not
    assert await payload_in(there) == b"100"


async def test_a_node_that_ends_leaves_the_log_of_a_new_file_alone(here: Path) -> None:
    async with opened(here) as old:
        await save(old, b"old")
        without_log(here).unlink()
        async with opened(here) as new:
            await save(new, b"new")
            await old.close()
            on_disk(Path(f"{here}-wal"))
            await save(new, b"newer")
    assert await payload_in(here) == b"newer"


async def test_a_deleted_wal_is_detected(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.stores.sqlite.file.CHECK_INTERVAL", 0.0)
    async with opened(here) as store:
        await save(store, b"100")
        without_log(here)
        with pytest.raises(StoreError, match="has lost its log"):
            await save(store, b"200")
    assert await payload_in(here) == b"100", "an orderly end brings it back into the file"


async def test_a_link_and_a_relative_path_lead_to_the_file_from_everywhere(
    here: Path, there: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    os.symlink(there, here)
    monkeypatch.chdir(here.parent)
    async with opened(Path(here.name)) as store:
        await save(store, b"100")
        monkeypatch.chdir("/")
        await copied_back(store)
        await save(store, b"200")
    assert await payload_in(there) == b"200"


async def test_two_nodes_can_checkpoint_in_turn(here: Path) -> None:
    async with opened(here) as one, opened(here) as two:
        for number in range(10):
            await save(one, b"%d" % number)
            await copied_back(one)
            await save(two, b"%d" % -number)
            await copied_back(two)
    assert await payload_in(here) == b"-9"


# ---- what SQLite cannot do -----------------------------------------------------------------------------


async def test_an_old_sqlite_is_refused_with_both_versions(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 22, 0))
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.22.0")
    said = await refused(here)
    assert "3.22.0" in said
    assert "3.24.0 or later" in said


async def test_open_errors_give_advice(tmp_path: Path) -> None:
    assert "must be allowed to write" in await refused(tmp_path)
    (tmp_path / "file").write_bytes(b"something else" * 100)
    assert "name another one" in await refused(tmp_path / "file")


async def test_a_file_that_cannot_have_a_log_is_refused(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """SQLite reports this only in the PRAGMA's result. A connection subclass stands in for such a file system."""

    class Without(sqlite3.Connection):
        def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
            return super().execute(sql.replace("= WAL", "= TRUNCATE"), parameters)

    monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=Without))
    store = SQLiteStore(here)
    with pytest.raises(StoreError, match=r"journal_mode = WAL.* leaves it at truncate"):
        await store.open()


async def test_syncs_reach_the_disk_on_macos(here: Path) -> None:
    async with opened(here) as store:
        assert store._file._connection.execute("PRAGMA fullfsync").fetchone() == (1,)


async def test_a_database_in_memory_is_a_store_as_before() -> None:
    async with opened(Path(":memory:")) as store:
        await save(store, b"100")
        await copied_back(store)
        assert (await store.claim(Claim("ann", "one", 1, "node"))) is not None


# ---- a file with an application's own tables ----------------------------------------------------------


def tables_of_an_application(path: Path, version: int, id: int) -> None:
    """Create a file like that of an application which tracks its migrations in the header."""
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS page (text TEXT)")
        connection.execute(f"PRAGMA user_version = {version}")
        connection.execute(f"PRAGMA application_id = {id}")


@pytest.mark.parametrize(("version", "id"), [(1, 0), (5, 99), (0, 0)])
async def test_an_application_may_have_its_tables_and_their_version_in_the_same_file(
    here: Path, version: int, id: int
) -> None:
    tables_of_an_application(here, version, id)
    for payload in (b"100", b"200"):
        async with opened(here) as store:
            await save(store, payload)
            await copied_back(store)
            await save(store, payload)
        with closing(sqlite3.connect(here)) as connection:
            found = [connection.execute(f"PRAGMA {name}").fetchone()[0] for name in ("user_version", "application_id")]
        assert found == [version, id]
    assert await payload_in(here) == b"200"


async def test_an_application_may_make_its_tables_when_the_store_is_there(here: Path) -> None:
    async with opened(here) as store:
        await save(store, b"100")
        tables_of_an_application(here, 13, 99)
        await copied_back(store)
        await save(store, b"200")
    assert await payload_in(here) == b"200"
    with closing(sqlite3.connect(here)) as connection:
        assert connection.execute("PRAGMA user_version").fetchone() == (13,)
