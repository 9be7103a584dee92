"""``python -m tests.digests`` tells a changed behaviour from moved code."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests import digests
from tests.digests import Entry, describe_difference, digest_of, normalized

TRACE: list[Entry] = [(0.5, "node-0", "Lingering._release"), (0.6, "10.0.0.2", 1234)]

SIMULATED_TEST = """
import asyncio
import os
from ringcast.testing import simulated

@simulated
async def test_changed():
    await asyncio.sleep({seconds})

@simulated
async def test_same():
    await asyncio.sleep(1)

@simulated
async def test_unrepeatable():
    await asyncio.sleep(1 + os.getpid() / 1e6)
"""


def test_a_moved_or_renamed_callback_keeps_the_digest() -> None:
    moved: list[Entry] = [(0.5, "node-0", "Holder._unpin"), TRACE[1]]
    assert digest_of(normalized(TRACE, {"_release": "_unpin"})) == digest_of(normalized(moved, {}))
    assert digest_of(normalized(TRACE, {})) != digest_of(normalized(moved, {}))


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        ([TRACE[0], (0.6, "10.0.0.2", 99)], "only packets differ; 2 and 2 entries, first at 1"),
        ([*TRACE, (0.7, "node-0", "tick")], "only callbacks differ; 2 and 3 entries, first at 2"),
        ([], "callbacks and packets differ; 2 and 0 entries, first at 0"),
    ],
)
def test_a_difference_is_named_and_located(new: list[Entry], expected: str) -> None:
    assert describe_difference(TRACE, new).startswith(expected)


@pytest.mark.slow
def test_a_commit_is_compared_with_the_working_tree(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    repository = tmp_path / "repository"
    for package in ("ringcast", "actors", "discovery", "runtime"):
        ignored = shutil.ignore_patterns("__pycache__")
        shutil.copytree(digests.ROOT / package, repository / package, symlinks=True, ignore=ignored)
    (repository / "tests").mkdir()
    (repository / "pytest.ini").write_text("[pytest]\naddopts = -p no:django\n")
    (repository / "conftest.py").write_text("from hypothesis import settings\nsettings.register_profile('fixed')\n")
    test_file = repository / "tests/test_sleeps.py"
    test_file.write_text(SIMULATED_TEST.format(seconds=1))
    git = ["git", "-C", str(repository), "-c", "user.name=Test", "-c", "user.email=test@example.com"]
    for command in (["init", "-q"], ["add", "--all"], ["commit", "-q", "-m", "Start"]):
        subprocess.run([*git, *command], check=True)
    monkeypatch.setattr(digests, "ROOT", repository)

    test_file.write_text(SIMULATED_TEST.format(seconds=1.01))
    assert digests.main(["HEAD", "--", "tests/test_sleeps.py", "tests/test_of_another_commit.py"]) == 1
    output = capfd.readouterr().out
    assert "test_sleeps.py::test_changed[seed 0]: only callbacks differ" in output
    assert output.endswith("1 equal, 1 different, 1 not repeatable, 0 in only one commit\n")
