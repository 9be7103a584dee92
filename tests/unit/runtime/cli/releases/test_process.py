"""`ringcast up --code` around its node: its refusals, its rehearsals, and what it does after a failed start."""

import atexit
import contextlib
import json
import os
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from ringcast import ConfigError
from ringcast.runtime.cli import up as up_command
from ringcast.runtime.cli.commands import cli
from ringcast.runtime.cli.releases import process, rehearsal
from ringcast.runtime.cli.releases.archive import ModuleSource, ReleaseArchive
from ringcast.runtime.cli.releases.folder import CodeFolder
from ringcast.runtime.cli.releases.rehearsal import rehearse
from ringcast.runtime.cli.releases.release import CodeRelease
from ringcast.runtime.cli.workers import RESTART


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[CodeFolder]:
    """Keep the command from ending the test's process."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))  # without the default store of other tests
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(process, "limit_exit", lambda seconds: None)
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
        ("return", [], "the module shelf does not compile: 'return' outside function (line 1)"),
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


def test_a_release_that_fails_at_the_start_is_left_out_of_the_next(
    folder: CodeFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    digest = install(folder, "1 / 0")
    folder.set_current(CodeRelease(1, digest))
    supervisor, worker = socket.socketpair()
    monkeypatch.setattr(up_command, "take_lifeline", lambda: worker)
    with supervisor, supervisor.makefile() as messages:
        supervisor.sendall(b"{}\n")
        assert up("--lifeline").exit_code == RESTART
        assert "ZeroDivisionError" in json.loads(messages.readlines()[-1])["note"]["failures"][digest]


@pytest.mark.parametrize(
    ("source", "said"),
    [
        (b"def later(:", "the module shelf.jobs does not compile"),
        (b"\xff = 1", "the module shelf.jobs does not compile"),
        (b"\0", "the module shelf.jobs does not compile"),
        (b"from ringcast import job", "name the modules that define them, which may be shelf.jobs"),
        (b"import missing_library, re; re.compile('\\d')", "report"),
        ("\ufeffNAME = 'th\xe9'\r\n".encode(), "report"),
    ],
)
def test_a_rehearsal_looks_at_the_modules_that_nothing_imports(
    folder: CodeFolder, monkeypatch: pytest.MonkeyPatch, source: bytes, said: str
) -> None:
    monkeypatch.setattr(rehearsal, "imported_types", lambda where: [])  # without those of other tests
    modules = {"shelf": ModuleSource(True, b""), "shelf.jobs": ModuleSource(False, source)}
    up("--rehearse", order={"digest": folder.install(ReleaseArchive(("shelf",), modules).packed()), "result": "result"})
    assert said in Path("result").read_text()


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
