"""`ringcast up --code` around its node: its refusals, its rehearsals, and what it does after a failed start."""

import atexit
import contextlib
import json
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from ringcast import ConfigError
from ringcast.runtime.cli.commands import cli
from ringcast.runtime.cli.releases import process
from ringcast.runtime.cli.releases.archive import ModuleSource, ReleaseArchive
from ringcast.runtime.cli.releases.folder import CodeFolder
from ringcast.runtime.cli.releases.rehearsal import rehearse
from ringcast.runtime.cli.releases.release import CodeRelease
from ringcast.runtime.cli.workers import RESTART
from ringcast.system.restarts import CAN_REPLACE_PROCESS


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[CodeFolder]:
    """Keep the command from ending or replacing the test's process."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))  # without the default store of other tests
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(process, "_unless_ended_soon", lambda end: None)
    monkeypatch.setattr(atexit, "register", lambda function: None)
    with contextlib.closing(CodeFolder("code")) as folder:
        monkeypatch.setattr(process, "CodeFolder", lambda path: folder)
        yield folder
    sys.modules.pop("shelf", None)


def install(folder: CodeFolder, source: str) -> str:
    return folder.install(ReleaseArchive(("shelf",), {"shelf": ModuleSource(False, source.encode())}).packed())


def up(*options: str, order: object = None) -> Result:
    return CliRunner().invoke(cli, ["up", "--code", "code", "--alone", *options], input=json.dumps(order))


@pytest.mark.usefixtures("folder")
@pytest.mark.parametrize(
    ("options", "said"),
    [
        (["--config", "pickle=false"], "pickle=False forbids"),
        (["--config", "pickle=false", "--workers", "2"], "pickle=False forbids"),
        (["shop"], "give the modules to `ringcast deploy`"),
    ],
)
def test_refusals(options: list[str], said: str) -> None:
    result = up(*options)
    assert result.exit_code == 2
    assert said in result.stderr


def test_a_folder_that_cannot_be_written_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(ConfigError, match="takes a folder"):
        CodeFolder(str(tmp_path / "file"))


OWN_NODE = "from ringcast import Node, NodeConfig\nnode = Node({})"


@pytest.mark.parametrize(
    ("source", "options", "said"),
    [
        ("", [], "the cluster has no store"),
        ("1 / 0", [], "ZeroDivisionError"),
        ("raise SystemExit('no GPU')", [], "no GPU"),
        ("", ["--supervise", "shelf:Tree"], "no subclass of Supervisor"),
        (OWN_NODE.format("cluster='other'"), ["--node", "shelf:node"], "belongs to cluster 'other'"),
        (OWN_NODE.format("config=NodeConfig(pickle=False)"), ["--node", "shelf:node"], "pickle=False forbids"),
        (OWN_NODE.format("store='memory:'"), ["--node", "shelf:node"], "cannot be read from outside"),
        (OWN_NODE.format("store=f'sqlite:///{__file__}.db'"), ["--node", "shelf:node"], "release's own folder"),
        (OWN_NODE.format("data_dir=f'{__file__}.data'"), ["--node", "shelf:node"], "release's own folder"),
        (OWN_NODE.format("store='sqlite:///code/lab.db', data_dir='data'"), ["--node", "shelf:node"], "lab.db is new"),
    ],
)
def test_a_rehearsal_does_what_a_start_would(folder: CodeFolder, source: str, options: list[str], said: str) -> None:
    cluster = os.environ.get("RINGCAST_CLUSTER", "default")
    order = {"digest": install(folder, source), "cluster": cluster, "result": "result"}
    up(
        "--rehearse",
        *options,
        order=order | {"check": {"allow": [], "elsewhere": [], "lender": None, "has_store": False}},
    )
    assert said in Path("result").read_text()


@pytest.mark.skipif(not CAN_REPLACE_PROCESS, reason="the command would start a supervisor")
def test_a_release_that_fails_at_the_start_is_left_out_of_the_next(
    folder: CodeFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    at_exit: list[Callable[[], None]] = []
    replaced: list[Any] = []
    monkeypatch.setattr(atexit, "register", at_exit.append)
    monkeypatch.setattr(process, "replace_process", lambda arguments, *_: replaced.extend(arguments))
    digest = install(folder, "1 / 0")
    folder.set_current(CodeRelease(1, digest))
    assert up().exit_code == RESTART
    assert "ZeroDivisionError" in folder.take_note().failures[digest]
    at_exit[0]()
    assert "--code=code" in replaced


WRITE = "import json, sys; open(json.load(sys.stdin)['result'], 'w').write(json.dumps({}))"


async def test_the_outcomes_of_a_subprocess(tmp_path: Path) -> None:
    async def run(program: str, limit: float | None = None) -> str:
        return await rehearse(["-S", "-c", program], os.environ, str(tmp_path), {}, limit)

    assert await run(WRITE.format({"report": "fine"})) == "fine"
    with pytest.raises(ConfigError, match=r"^broken$"):
        await run(WRITE.format({"failure": "broken"}))
    with pytest.raises(ConfigError, match="ended with code 1\nlast words"):
        await run("raise SystemExit('last words')")
    with pytest.raises(ConfigError, match=r"has not ended within 0\.01 s"):
        await run("import time; time.sleep(60)", 0.01)
