"""The SQLite store under power cuts, killed processes, lock contention and a full disk."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

from ringcast import Node
from ringcast.errors import NOT_SENT, StoreError
from ringcast.runtime.stores import Claim, Outcome, Write, Written
from ringcast.runtime.stores.interfaces import COMMITTED
from ringcast.runtime.stores.sqlite.file import CHECKPOINT, LOG_BYTES_KEPT
from ringcast.runtime.stores.sqlite.store import SQLiteStore
from tests.faults.chaos.writes import BLOCK, cut, numbers_in, on_disk, power_cuts, torn
from tests.faults.chaos.writes import numbered as write
from tests.unit.runtime.cli.beside_nodes import invoke

CUTS = 1000
"""Total number of power cuts across the three kinds."""


async def claim(store: SQLiteStore, id: str) -> int:
    found = await store.claim(Claim(id, "one", 1, "node"))
    assert found is not None
    return found.ver


async def test_the_file_is_synced_at_each_commit(tmp_path: Path) -> None:
    """`torn` assumes that everything up to the last acknowledged commit has been synced."""
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    pragmas = await store._do(
        lambda found: [found.execute(f"PRAGMA {name}").fetchone()[0] for name in ("journal_mode", "synchronous")],
    )
    assert pragmas == ["wal", 2]
    await store.close()


def modes_in(folder: Path) -> dict[str, int]:
    return {path.name: path.stat().st_mode & 0o777 for path in folder.iterdir()}


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no modes, and a file gets its folder's rights")
async def test_only_its_owner_can_read_a_new_store(tmp_path: Path) -> None:
    umask = os.umask(0o022)
    try:
        async with Node(store=f"sqlite:///{tmp_path}/lab.db", discovery=[]) as node:
            await node.queue("files", str, durable=True).put("tea.wav")
            modes = modes_in(tmp_path)
        await invoke("store", "copy", f"sqlite:///{tmp_path}/lab.db", f"sqlite:///{tmp_path}/copy.db")
    finally:
        os.umask(umask)
    modes |= modes_in(tmp_path)
    assert {"copy.db", "lab.db", "lab.db-wal", "lab.db-shm"} <= modes.keys()
    assert modes == dict.fromkeys(modes, 0o600)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no modes, and a file gets its folder's rights")
async def test_an_existing_file_keeps_its_permissions(tmp_path: Path) -> None:
    path = tmp_path / "state.db"
    path.touch()
    path.chmod(0o660)
    store = SQLiteStore(path)
    await store.open()
    await store.close()
    assert path.stat().st_mode & 0o777 == 0o660


async def test_a_log_that_has_grown_during_a_long_read_shrinks_again(tmp_path: Path) -> None:
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    log = tmp_path / "state.db-wal"

    async def save(count: int) -> None:
        for _ in range(count):
            row = Write("row", await claim(store, "row"), os.urandom(16), 1, os.urandom(2 << 20))
            assert (await store.write(row)).outcome is Outcome.COMMITTED

    with contextlib.closing(sqlite3.connect(tmp_path / "state.db", isolation_level=None)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM ringcast_store").fetchall()
        await save(6)
        assert log.stat().st_size > LOG_BYTES_KEPT
    await save(4)
    assert log.stat().st_size <= LOG_BYTES_KEPT
    await store.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_a_power_cut_loses_nothing_that_was_acknowledged(tmp_path: Path, seed: int) -> None:
    found = await power_cuts(tmp_path, seed)
    assert (found.lost, found.invented) == (0, 0)
    assert found.count * 3 >= CUTS


async def test_the_power_cut_finds_what_was_not_synced(tmp_path: Path) -> None:
    """Check the model: without a sync at each commit, power cuts must lose acknowledged writes."""
    chance = random.Random(7)
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    ver = await claim(store, "row")
    log = tmp_path / "state.db-wal"
    file, before = on_disk(tmp_path / "state.db", log)
    assert (await store.write(write("row", ver, 1))).outcome is Outcome.COMMITTED
    (after,) = on_disk(log)
    found: list[dict[str, int]] = []
    for _ in range(20):
        found.append(cut(tmp_path / "cut.db", file, torn(before, after, BLOCK, chance)))
    await store.close()
    assert {} in found


KILLED = """
import asyncio, os, sys, time
from pathlib import Path
from ringcast.runtime.stores import Claim, Outcome, Reply, Write
from ringcast.runtime.stores.sqlite import SQLiteStore

async def main():
    store = SQLiteStore(Path(sys.argv[1]))
    await store.open()
    async def row(id):
        claimed = await store.claim(Claim(id, "one", 1, "node"))
        number = int(claimed.payload.split()[0]) if claimed.payload else 0
        ver = claimed.ver
        while True:
            number += 1
            reply = Reply(f"k{number}", b"%d" % number, time.time() + 60)
            written = await store.write(Write(id, ver, os.urandom(16), 1, b"%d " % number, replies=(reply,)))
            assert written.outcome is Outcome.COMMITTED, written
            ver += 1
            os.write(1, b"%s %d\\n" % (id.encode(), number))
    await asyncio.gather(*(row(f"{sys.argv[2]}{n}") for n in range(4)))

asyncio.run(main())
"""


@pytest.mark.slow
def test_a_kill_loses_nothing_that_was_acknowledged(tmp_path: Path) -> None:
    """Four processes that share a file are killed repeatedly at random points, including while opening it."""
    chance = random.Random(1)
    path = tmp_path / "state.db"
    acknowledged: dict[str, int] = {}
    for _ in range(8):
        children = [
            subprocess.Popen([sys.executable, "-c", KILLED, str(path), name], stdout=subprocess.PIPE) for name in "abcd"
        ]
        for child in children:
            assert child.stdout is not None
            lines: list[bytes] = []
            for _ in range(chance.choice([1, 2, 30])):
                lines.append(child.stdout.readline())
                assert lines[-1], "it ended by itself"
            child.send_signal(signal.SIGKILL)
            lines += child.stdout.read().splitlines(keepends=True)
            for line in lines:
                if line.endswith(b"\n"):
                    id, number = line.decode().split()
                    acknowledged[id] = int(number)
            child.wait()
            child.stdout.close()
        found = numbers_in(path)
        for row, last in acknowledged.items():
            assert found[row] in (last, last + 1), "lost, or written without having been asked for"
        acknowledged = found  # where the next round goes on


async def test_a_file_that_another_process_mends_is_waited_for(tmp_path: Path) -> None:
    """After a kill, the first process locks the file for recovery. SQLite does not wait for that lock."""
    path = tmp_path / "state.db"
    store = SQLiteStore(path)
    await store.open()
    ver = await claim(store, "row")
    await store.close()
    other = sqlite3.connect(path, isolation_level=None)
    other.execute("PRAGMA locking_mode = EXCLUSIVE")
    other.execute("SELECT * FROM ringcast_state").fetchall()
    asyncio.get_running_loop().call_later(0.2, other.close)
    await store.open()
    assert (await store.write(write("row", ver, 1))).outcome is Outcome.COMMITTED
    await store.close()


async def test_queued_writes_share_a_commit(tmp_path: Path) -> None:
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    vers = [await claim(store, f"row {number}") for number in range(64)]
    before = store.groups
    await asyncio.gather(*(store.write(write(f"row {n}", ver, 1)) for n, ver in enumerate(vers)))
    assert store.groups - before <= 8
    await store.close()


async def opened(path: Path) -> SQLiteStore:
    store = SQLiteStore(path)
    await store.open()
    return store


def rows_in(path: Path) -> dict[str, bytes]:
    """Return each row's payload."""
    connection = sqlite3.connect(path)
    try:
        return dict(connection.execute("SELECT id, payload FROM ringcast_state").fetchall())
    finally:
        connection.close()


async def test_closing_finishes_the_writes_that_were_begun(tmp_path: Path) -> None:
    store = await opened(tmp_path / "state.db")
    ver, told = await claim(store, "row"), list[Written | None]()
    store.begin(Write("row", ver, os.urandom(16), 1, b"1 "), lambda written, error: told.append(written))
    await store.close()
    assert told == [COMMITTED]
    assert rows_in(tmp_path / "state.db") == {"row": b"1 "}


async def test_a_row_that_is_gone_is_not_made_by_a_group(tmp_path: Path) -> None:
    """Deleting a row by hand fences its owner, in single and in grouped writes."""
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    vers = [await claim(store, f"row {number}") for number in range(4)]
    await store._do(lambda found: found.execute("DELETE FROM ringcast_state WHERE id = 'row 2'"), pages=1)
    written = await asyncio.gather(*(store.write(Write(f"row {n}", vers[n], b"%d" % n, 1, b"1 ")) for n in range(4)))
    assert [one.outcome for one in written] == [
        Outcome.COMMITTED,
        Outcome.COMMITTED,
        Outcome.FENCED,
        Outcome.COMMITTED,
    ]
    await store.close()
    assert rows_in(tmp_path / "state.db") == {"row 0": b"1 ", "row 1": b"1 ", "row 3": b"1 "}


async def test_the_thread_waits_for_other_processes_not_the_loop(tmp_path: Path) -> None:
    store = await opened(tmp_path / "state.db")
    ver = await claim(store, "row")
    other = sqlite3.connect(tmp_path / "state.db", isolation_level=None)
    other.execute("BEGIN IMMEDIATE")
    writing = asyncio.ensure_future(store.write(write("row", ver, 1)))
    claiming = asyncio.ensure_future(claim(store, "another"))
    await asyncio.sleep(0.05)  # the loop goes on
    late = asyncio.ensure_future(store.write(write("row", ver + 1, 2)))  # behind the first: the thread has the file
    await asyncio.sleep(0)
    assert not writing.done()
    other.execute("COMMIT")
    other.close()
    assert [(await one).outcome for one in (writing, late)] == [Outcome.COMMITTED] * 2
    await claiming
    await store.close()


async def test_in_a_group_each_write_has_its_own_outcome(tmp_path: Path) -> None:
    """A multi-row statement distinguishes fenced writes from those already committed."""
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    vers = await asyncio.gather(*(claim(store, f"row {number}") for number in range(300)))
    writes = [Write(f"row {n}", ver - n % 2, os.urandom(16), 1, b"%d " % n) for n, ver in enumerate(vers)]
    before = store.groups
    found = await asyncio.gather(*map(store.write, writes))
    assert store.groups - before == 1
    assert [one.outcome for one in found] == [Outcome.COMMITTED, Outcome.FENCED] * 150
    again = await asyncio.gather(*map(store.write, writes))
    assert [one.outcome for one in again] == [Outcome.COMMITTED, Outcome.FENCED] * 150
    rows = await store._do(lambda found: found.execute("SELECT id, ver, payload FROM ringcast_state").fetchall())
    here = {id: (ver, payload) for id, ver, payload in rows}
    for n, ver in enumerate(vers):
        assert here[f"row {n}"] == ((ver, None) if n % 2 else (ver + 1, b"%d " % n))
    await store.close()


async def test_writes_of_one_row_in_a_group_follow_one_another(tmp_path: Path) -> None:
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    ver = await claim(store, "row")
    writes = [Write("row", ver + step, os.urandom(16), 1, b"%d" % step) for step in (0, 1, 1, 2)]
    found = await asyncio.gather(*map(store.write, writes))
    outcomes = [Outcome.COMMITTED, Outcome.COMMITTED, Outcome.FENCED, Outcome.COMMITTED]
    assert [one.outcome for one in found] == outcomes
    await store.close()


async def test_a_claim_in_a_group_fences_what_comes_behind_it(tmp_path: Path) -> None:
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    vers = {id: await claim(store, id) for id in "ab"}
    first, ver, second, other = await asyncio.gather(
        store.write(Write("a", vers["a"], os.urandom(16), 1, b"first")),
        claim(store, "a"),
        store.write(Write("a", vers["a"] + 1, os.urandom(16), 1, b"second")),
        store.write(Write("b", vers["b"], os.urandom(16), 1, b"other")),
    )
    assert ver == vers["a"] + 2
    assert [one.outcome for one in (first, second, other)] == [Outcome.COMMITTED, Outcome.FENCED, Outcome.COMMITTED]
    await store.close()


async def test_checkpoints_keep_the_log_short(tmp_path: Path) -> None:
    store = await opened(tmp_path / "state.db")
    ver = await claim(store, "row")
    for number in range(300):
        assert (await store.write(write("row", ver + number, number, 9000))).outcome is Outcome.COMMITTED
    assert await store._do(lambda _: store._file.pages) < CHECKPOINT
    assert (tmp_path / "state.db-wal").stat().st_size < 1000 * 4096
    await store.close()
    assert numbers_in(tmp_path / "state.db") == {"row": 299}


async def test_a_failed_write_does_not_spoil_its_group(tmp_path: Path) -> None:
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    vers = [await claim(store, f"row {number}") for number in range(4)]
    bad = Write("row 0", vers[0], os.urandom(16), 1, b"", due=1 << 70)  # no number of SQLite's
    writes = [bad, *(write(f"row {n}", vers[n], 1) for n in range(1, 4))]
    refused, *rest = await asyncio.gather(*(store.write(one) for one in writes), return_exceptions=True)
    assert isinstance(refused, StoreError)
    assert refused.certainty is NOT_SENT
    assert [one.outcome for one in rest if not isinstance(one, BaseException)] == [Outcome.COMMITTED] * 3
    await store.close()


async def test_a_full_disk_refuses_and_loses_nothing(tmp_path: Path) -> None:
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    ver = await claim(store, "row")
    assert (await store.write(write("row", ver, 1))).outcome is Outcome.COMMITTED
    pages = await store._do(lambda found: found.execute("PRAGMA page_count").fetchone()[0])
    await store._do(lambda found: found.execute(f"PRAGMA max_page_count = {pages + 2}").fetchall())
    with pytest.raises(StoreError, match="full") as caught:
        await store.write(write("row", ver + 1, 2, 100_000))
    assert caught.value.certainty is NOT_SENT
    await store._do(lambda found: found.execute("PRAGMA max_page_count = 1000000").fetchall())
    assert (await store.write(write("row", ver + 1, 3, 100_000))).outcome is Outcome.COMMITTED
    await store.close()
    assert numbers_in(tmp_path / "state.db") == {"row": 3}


FULL = """
import asyncio, os, resource, signal, sys
from pathlib import Path
from ringcast.errors import StoreError
from ringcast.runtime.stores import Claim, Outcome, Reply, Write
from ringcast.runtime.stores.sqlite import SQLiteStore

async def main():
    path = Path(sys.argv[1])
    store = SQLiteStore(path)
    await store.open()
    ver = (await store.claim(Claim("row", "one", 1, "node"))).ver
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    size = Path(f"{path}-wal").stat().st_size
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size + 50_000, hard))
    number = 0
    while True:
        number += 1
        one = Write("row", ver, os.urandom(16), 1, b"%d " % number + b"." * 2000,
                    replies=(Reply(f"k{number}", b"%d" % number, 1e11),))
        try:
            written = await store.write(one)
        except StoreError as error:
            print("refused", number, error)
            break
        if written.outcome is Outcome.UNKNOWN:
            print("unknown", number)
            break
        assert written.outcome is Outcome.COMMITTED
        ver += 1
    resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    assert (await store.write(one)).outcome is Outcome.COMMITTED
    os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(main())
"""


def test_a_disk_that_takes_no_more_refuses_and_loses_nothing(tmp_path: Path) -> None:
    """The system refuses to let the log grow in the middle of a commit."""
    path = tmp_path / "state.db"
    done = subprocess.run([sys.executable, "-c", FULL, str(path)], capture_output=True, text=True, check=False)
    assert done.returncode == -signal.SIGKILL, done.stderr
    number = numbers_in(path)["row"]
    assert number > 1, "some were written before it was full"


async def test_others_wait_for_a_transaction_and_then_refuse(tmp_path: Path) -> None:
    store = SQLiteStore(tmp_path / "state.db", busy=0.1)
    await store.open()
    ver = await claim(store, "row")
    other = sqlite3.connect(tmp_path / "state.db", isolation_level=None)
    other.execute("BEGIN IMMEDIATE")
    with pytest.raises(StoreError, match="locked") as caught:
        await store.write(write("row", ver, 1))
    assert caught.value.certainty is NOT_SENT
    other.execute("COMMIT")
    other.close()
    assert (await store.write(write("row", ver, 1))).outcome is Outcome.COMMITTED
    await store.close()


@pytest.fixture
def rubbish(tmp_path: Path) -> Path:
    path = tmp_path / "state.db"
    path.write_bytes(b"no database at all" * 100)
    return path


async def test_an_invalid_database_file_is_named(rubbish: Path) -> None:
    store = SQLiteStore(rubbish)
    with pytest.raises(StoreError, match=r"state\.db cannot be opened"):
        await store.open()
    os.truncate(rubbish, 0)
    await store.open()
    await store.close()
    with pytest.raises(StoreError, match="is not open"):
        await store.prune(0.0)


async def test_closing_ends_when_the_file_cannot_be_checked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(self: object) -> None:
        raise OSError("input/output error")

    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    monkeypatch.setattr(type(store._file._guard), "check", fail)
    await asyncio.wait_for(store.close(), 30)


async def test_close_completes_pending_writes(tmp_path: Path) -> None:
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    ver = await claim(store, "row")
    writing = asyncio.ensure_future(store.write(write("row", ver, 1)))
    await asyncio.sleep(0)
    await store.close()
    assert (await writing).outcome is Outcome.COMMITTED
    assert numbers_in(tmp_path / "state.db") == {"row": 1}


async def test_checkpoints_follow_the_real_size_of_the_log(tmp_path: Path) -> None:
    """Small rows share pages, also in a log file that is being reused."""
    store = SQLiteStore(tmp_path / "state.db")
    await store.open()
    ids = [str(number) for number in range(CHECKPOINT)]
    for rows, size, is_checkpointed in (ids, 10, False), (["large"], 4096 * CHECKPOINT, True), (ids, 20, False):
        vers = await asyncio.gather(*(claim(store, id) for id in rows))
        writes = [Write(id, ver, os.urandom(16), 1, bytes(size)) for id, ver in zip(rows, vers, strict=True)]
        await asyncio.gather(*map(store.write, writes))
        await store.due(0.0, None, 1)  # runs after any checkpoint
        assert (store._file.pages == 0) == is_checkpointed
    await store.close()


async def test_a_bulk_write_returns_after_its_own_checkpoint(tmp_path: Path) -> None:
    store, payload = SQLiteStore(tmp_path / "state.db"), bytes(4 << 20)
    await store.open()
    try:
        claimed = await store.claim(Claim("row", "lineage", 1, "node"))
        assert claimed is not None
        await store.write(Write("row", claimed.ver, bytes(16), 1, payload))
        assert store._file.pages == 0
        assert store._file.path.stat().st_size > len(payload)
    finally:
        await store.close()
