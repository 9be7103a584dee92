"""The types of refs and operations: one program must pass the type checkers, and one must fail on each marked line."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import venv
import zipfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
PASSES, FAILS = HERE / "passes.py", HERE / "fails.py"


def marked() -> set[int]:
    """Return the lines of `fails.py` that say that they are wrong."""
    lines = FAILS.read_text().splitlines()
    found = {number for number, line in enumerate(lines, 1) if "# error:" in line}
    assert len(found) > 15
    return found


def test_mypy() -> None:
    command = [sys.executable, "-m", "mypy", "--strict", "--no-error-summary", "--hide-error-context"]
    run = subprocess.run([*command, str(PASSES), str(FAILS)], cwd=ROOT, capture_output=True, text=True, check=False)
    errors: dict[str, set[int]] = {PASSES.name: set(), FAILS.name: set()}
    for line in run.stdout.splitlines():
        path, number, kind, *_ = line.split(":")
        if kind.strip() == "error":
            errors.setdefault(Path(path).name, set()).add(int(number))
    assert not errors[PASSES.name], run.stdout
    assert errors[FAILS.name] == marked(), run.stdout + run.stderr


def test_pyright() -> None:
    # With a configuration of its own, for the project's leaves the tests out.
    command = [sys.executable, "-m", "pyright", "--outputjson", "--pythonpath", sys.executable, "-p", str(HERE)]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    errors: dict[str, set[int]] = {PASSES.name: set(), FAILS.name: set()}
    for found in json.loads(run.stdout)["generalDiagnostics"]:
        if found["severity"] == "error":
            errors.setdefault(Path(found["file"]).name, set()).add(found["range"]["start"]["line"] + 1)
    assert not errors[PASSES.name], run.stdout
    assert errors[FAILS.name] == marked()


def test_both_checkers_find_an_editable_checkout(tmp_path: Path) -> None:
    checkout, app, python = tmp_path / "checkout", tmp_path / "app", str(tmp_path / "venv/bin/python")
    shutil.copytree(ROOT, checkout, symlinks=True, ignore=shutil.ignore_patterns(".*", "__pycache__", "tests", "docs"))
    build = "from hatchling import build; build.build_editable('..')"
    subprocess.run([sys.executable, "-c", build], cwd=checkout, capture_output=True, check=True)
    venv.create(tmp_path / "venv", symlinks=True)
    with zipfile.ZipFile(next(tmp_path.glob("*.whl"))) as wheel:
        wheel.extractall(next(tmp_path.glob("venv/lib/*/site-packages")))
    app.mkdir()
    (app / "main.py").write_text("from ringcast import Node\n\nNode(cluster=1)\n")
    for checker in (["mypy", "--strict", "--python-executable"], ["pyright", "--pythonpath"]):
        command = [sys.executable, "-m", *checker, python, "main.py"]
        said = subprocess.run(command, cwd=app, capture_output=True, text=True, check=False).stdout
        assert "main.py:3" in said, said
        assert "main.py:1" not in said, said
