"""Shows that a redesign changes no behaviour: ``python -m tests.digests OLD [NEW] -- TESTS``.

A simulation's *trace* lists each callback that has run and each packet that has arrived, with its virtual time. This
command runs the given tests on two commits, and compares the digests of their traces. Without ``NEW``, it takes the
working tree. Everything after ``--`` goes to pytest, except a path that a commit does not have.

A callback counts by its name without its class, so moving a method changes nothing. If you have renamed one, pass
``--rename OLD=NEW``. For each test that differs, the command prints the first difference, and whether only callbacks or
only packets differ. A packet also differs if it carries a traceback through lines that have moved.

A test that differs even between two runs of ``OLD`` is not repeatable, and does not count. The exit code is 1 if a
repeatable test differs, a test fails, or no test could be compared.

This file is also the pytest plugin that records the traces, so it works with commits that do not contain it.
"""

from __future__ import annotations

import argparse
import gzip
import hashlib
import marshal
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Generator, Mapping, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

ROOT = Path(__file__).parents[1]

FOLDER_VARIABLE = "TESTS_TRACES_FOLDER"
"""Tells the plugin where to write the traces."""

Entry = tuple[float, str, str | int]
"""A time, a loop's name or an address, and a callback's name or a packet's checksum."""


# ---- the plugin ----


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Write the entries of all simulations of one test to a file."""
    from ringcast.runtime.simulation.trace import Trace  # Only here is it the checked-out commit's.

    assert Path(sys.modules[Trace.__module__].__file__ or "").is_relative_to(item.config.rootpath)
    traces: list[Trace] = []
    real_init = Trace.__init__

    def keep_entries(trace: Trace, *_args: Any, **_options: Any) -> None:
        real_init(trace, is_kept=True)
        traces.append(trace)

    with mock.patch.object(Trace, "__init__", keep_entries):
        result = yield
    if traces:
        # The name has no folders, so that a test whose file has moved is still compared.
        _, _, name_in_file = item.nodeid.partition("::")
        entries = [entry for trace in traces for entry in trace.entries]
        _save(Path(os.environ[FOLDER_VARIABLE]), f"{item.path.name}::{name_in_file}", entries)
    return result


def _save(folder: Path, test: str, entries: list[Entry]) -> None:
    stem = hashlib.sha256(test.encode()).hexdigest()[:16]  # A test's name may be no valid name of a file.
    (folder / f"{stem}.name").write_text(test, "utf-8")
    (folder / f"{stem}.trace").write_bytes(gzip.compress(marshal.dumps(entries), compresslevel=1))


# ---- comparing ----


def normalized(entries: Sequence[Entry], renames: Mapping[str, str]) -> list[Entry]:
    """Return a trace in which callbacks have no class, and have their new names."""
    result: list[Entry] = []
    for time, where, what in entries:
        if isinstance(what, str):
            _, _, function = what.rpartition(".")
            result.append((time, where, renames.get(function, function)))
        else:
            result.append((time, where, what))
    return result


def digest_of(entries: Sequence[Entry]) -> str:
    """Return the hash of a trace."""
    # Later versions of the format also encode which objects are shared.
    return hashlib.blake2b(marshal.dumps(list(entries), 2), digest_size=16).hexdigest()


def describe_difference(old: Sequence[Entry], new: Sequence[Entry]) -> str:
    """Return what kind of entries differ between two unequal traces, and the first that does."""

    def only(kind: type, entries: Sequence[Entry]) -> list[Entry]:
        return [(time, where, what) for time, where, what in entries if isinstance(what, kind)]

    if only(int, old) == only(int, new):
        kind = "only callbacks differ"
    elif only(str, old) == only(str, new):
        kind = "only packets differ"
    else:
        kind = "callbacks and packets differ"
    pairs = enumerate(zip_longest(old, new))
    index, (before, after) = next((index, pair) for index, pair in pairs if pair[0] != pair[1])
    return f"{kind}; {len(old)} and {len(new)} entries, first at {index}\n    old: {before}\n    new: {after}"


class Recording:
    """The traces of one run of the tests."""

    def __init__(self, folder: Path, renames: Mapping[str, str]) -> None:
        self.has_passed = (folder / "passed").exists()
        self.files = {name.read_text("utf-8"): name.with_suffix(".trace") for name in folder.glob("*.name")}
        self._renames = renames

    def trace(self, test: str) -> list[Entry]:
        """Return a test's normalized trace, which is empty if this run lacks the test."""
        if test not in self.files:
            return []
        entries = marshal.loads(gzip.decompress(self.files[test].read_bytes()))
        return normalized(entries, self._renames)

    def digest(self, test: str) -> str:
        """Return the hash of a test's normalized trace."""
        return digest_of(self.trace(test))


# ---- running the tests ----


def _git(*arguments: str, **variables: str) -> bytes:
    command = ["git", *arguments]
    return subprocess.run(command, cwd=ROOT, env=os.environ | variables, check=True, stdout=subprocess.PIPE).stdout


def _tree_of(commit: str | None, folder: Path) -> str:
    """Return the id of a commit's files. For None, store the working tree in git, without touching its index."""
    if commit is not None:
        return _git("rev-parse", "--verify", f"{commit}^{{tree}}").decode().strip()
    index = folder / "index"
    index.unlink(missing_ok=True)
    _git("add", "--all", GIT_INDEX_FILE=str(index))
    return _git("write-tree", GIT_INDEX_FILE=str(index)).decode().strip()


def record(tree: str, pytest_arguments: Sequence[str], folder: Path, *, run: int = 1) -> Path:
    """Run the tests on some files, unless `folder` has the traces of a run that has passed. Return where they are."""
    selection = hashlib.sha256(repr(list(pytest_arguments)).encode()).hexdigest()[:8]
    traces = folder / f"{tree[:12]}-{selection}-{run}"
    if (traces / "passed").exists():
        return traces

    shutil.rmtree(traces, ignore_errors=True)
    traces.mkdir()

    # All runs use one path, because tracebacks travel in packets. Files that are the same keep their bytecode.
    checkout = folder / "checkout"
    checkout.mkdir(exist_ok=True)
    _git(f"--work-tree={checkout}", "read-tree", "--reset", "-u", tree, GIT_INDEX_FILE=str(folder / "checkout-index"))
    shutil.copy(__file__, checkout / "trace_recorder.py")

    def is_missing_path(argument: str) -> bool:
        path, _, _ = argument.partition("::")
        return path.startswith("tests/") and not (checkout / path).exists()

    present = [argument for argument in pytest_arguments if not is_missing_path(argument)]
    if not any(argument.startswith("tests/") for argument in present):
        sys.exit("Name at least one path under tests/ that each commit has.")
    options = ["-q", "-p", "trace_recorder", "--hypothesis-profile=fixed", f"--basetemp={folder / 'temp'}"]
    variables = {FOLDER_VARIABLE: str(traces), "PYTHONHASHSEED": "0", "PYTHONPATH": str(checkout)}
    command = [sys.executable, "-m", "pytest", *options, *present]
    if subprocess.run(command, cwd=checkout, env=os.environ | variables, check=False).returncode == 0:
        (traces / "passed").touch()
    return traces


def compare(options: argparse.Namespace, pytest_arguments: Sequence[str], folder: Path) -> bool:
    """Record both commits, and print how they differ. Return whether they behave alike."""
    renames = dict(rename.split("=", 1) for rename in options.rename)
    old_tree = _tree_of(options.old, folder)
    new_tree = _tree_of(options.new, folder)
    old = Recording(record(old_tree, pytest_arguments, folder), renames)
    new = Recording(record(new_tree, pytest_arguments, folder), {})

    common = sorted(old.files.keys() & new.files.keys())
    unequal = [test for test in common if old.digest(test) != new.digest(test)]
    counts = Counter({"equal": len(common) - len(unequal)})
    if unequal:
        repetition = Recording(record(old_tree, pytest_arguments, folder, run=2), renames)
        for test in unequal:
            if old.digest(test) == repetition.digest(test):
                counts["different"] += 1
                print(f"{test}: {describe_difference(old.trace(test), new.trace(test))}")
            else:
                counts["not repeatable"] += 1
                print(f"{test}: not repeatable")
    counts["in only one commit"] = len(old.files.keys() ^ new.files.keys())

    kinds = ("equal", "different", "not repeatable", "in only one commit")
    print(", ".join(f"{counts[kind]} {kind}" for kind in kinds))
    return old.has_passed and new.has_passed and counts["equal"] > 0 and not counts["different"]


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.digests", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("old", help="the commit before the change")
    parser.add_argument("new", nargs="?", help="the commit after it; by default the working tree")
    parser.add_argument("--rename", action="append", default=[], metavar="OLD=NEW", help="a renamed callback")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep the traces there, and reuse earlier ones")
    separator = arguments.index("--") if "--" in arguments else len(arguments)
    options = parser.parse_args(arguments[:separator])
    pytest_arguments = arguments[separator + 1 :]
    if not pytest_arguments:
        parser.error("name the tests after --")

    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(options.keep or temporary).resolve()
        folder.mkdir(parents=True, exist_ok=True)
        return 0 if compare(options, pytest_arguments, folder) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
