"""`ringcast store` as a process: on the data of earlier releases, and killed halfway."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
from base64 import b64decode
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.released.check import FIRST, HERE
from tests.servers import postgresql_server, redis_server

pytestmark = pytest.mark.slow

STORE = "-m", "ringcast", "store"


def python(*words: object) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("RINGCAST_", "PYTEST_"))}
    return subprocess.run([sys.executable, *map(str, words)], env=environment, capture_output=True, text=True)


def succeeds(*words: object) -> str:
    done = python(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("origin", ["sqlite", "postgresql", "redis"])
@pytest.mark.parametrize("commit", [FIRST, pytest.param("e849f8e", marks=pytest.mark.thorough)])
def test_what_a_release_has_stored_works_in_another_kind_of_store(commit: str, origin: str, tmp_path: Path) -> None:
    data = HERE / f"data-{commit}"
    with contextlib.ExitStack() as stack:
        target = f"sqlite:///{tmp_path}/new.db"
        if origin == "sqlite":
            source = f"sqlite:///{shutil.copyfile(data / 'store.sqlite', tmp_path / 'old.db')}"
            target = stack.enter_context(redis_server() if commit == FIRST else postgresql_server()).address
        elif origin == "postgresql":
            source = stack.enter_context(postgresql_server()).address
            load = "psql", "-qX1", "-v", "ON_ERROR_STOP=1", "-d", source, "-f", str(data / "postgresql.sql")
            subprocess.run(load, check=True, env={**os.environ, "PGCLIENTENCODING": "UTF8"})
            if commit != FIRST:
                target = stack.enter_context(redis_server()).address
        else:
            source = stack.enter_context(redis_server()).address
            client: Any = redis.Redis.from_url(source)  # pyright: ignore[reportUnknownMemberType]
            with client:
                for key, value in json.loads((data / "redis.json").read_text("utf-8")).items():
                    client.restore(b64decode(key), 0, b64decode(value))
        if commit == FIRST:
            succeeds(*STORE, "backup", tmp_path / "file", "--store", source)
            succeeds(*STORE, "restore", tmp_path / "file", "--store", target)
        else:
            succeeds(*STORE, "copy", source, target)
        assert "well" in succeeds(
            HERE / "programs" / ("ledger.py" if commit == FIRST else "objects.py"), "read", target
        )


@pytest.mark.parametrize("ending", [signal.SIGKILL, signal.SIGINT], ids=["killed", "ctrl-c"])
def test_a_copy_that_is_ended_halfway_is_refused(ending: signal.Signals, tmp_path: Path) -> None:
    file = shutil.copyfile(HERE / "data-e849f8e" / "store.sqlite", tmp_path / "old.db")
    with contextlib.closing(sqlite3.connect(file)) as connection, connection:
        connection.executemany("INSERT INTO ringcast_item VALUES ('row', ?, x'00')", zip(map(str, range(200_000))))
    target = f"sqlite:///{tmp_path}/new.db"
    copy = sys.executable, *STORE, "copy", f"sqlite:///{file}", target
    heed_ctrl_c = partial(signal.signal, signal.SIGINT, signal.SIG_DFL)  # a shell's background jobs ignore it
    with subprocess.Popen(copy, stderr=subprocess.PIPE, text=True, preexec_fn=heed_ctrl_c) as process:
        assert process.stderr is not None
        assert process.stderr.readline().startswith("copying")
        process.send_signal(ending)
        assert "Traceback" not in process.stderr.read()
    assert process.returncode != 0
    done = python(*STORE, "backup", tmp_path / "file", "--store", target)
    assert (done.returncode, f"{target} holds an unfinished copy" in done.stderr) == (1, True)
