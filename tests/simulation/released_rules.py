"""The agreement of earlier releases, taken from the git history, as a core for the simulated world.

Their modules share today's messages, views and effects, whose stored and sent forms have not changed. Of the row,
release 973eae86 sees and writes only the fields that it knew.
"""

from __future__ import annotations

import importlib
import re
import subprocess
import sys
import tempfile
import types
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

from ringcast.discovery import member
from ringcast.discovery.storage.cluster_row import ClusterRowContents

COMMIT = "973eae86"
RELEASE_0_7 = "8e773a15"
_CHECKOUT = Path(__file__).parents[2]
_RENAMED = {"Claim": "MemberClaim", "Hello": "Seeking", "Row": "ClusterRowContents", "Setup": "AgreementSetup"}
_MOVED = {"address": "transport.address", "cluster_row": "storage.cluster_row"}


@cache
def released_agreement(commit: str = COMMIT) -> Any:
    """Return the release's class `Agreement`, or None in a checkout without history."""
    command = ["git", "archive", f"{commit}:discovery/agreement"]
    archive = subprocess.run(command, check=False, capture_output=True, cwd=_CHECKOUT)
    if archive.returncode:
        return None
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "x", "-C", folder], input=archive.stdout, check=True)
        _use_todays_paths(Path(folder))
        if commit == COMMIT:
            _use_todays_names(Path(folder))
        name = f"ringcast.discovery.agreement_of_{commit}"
        package = sys.modules[name] = types.ModuleType(name)
        package.__path__ = [folder]
        return importlib.import_module(f"{name}.agreement").Agreement


def _use_todays_paths(folder: Path) -> None:
    """Import the shared modules from where they are now."""
    for file in folder.glob("*.py"):
        source = file.read_text("utf-8")
        for old, new in _MOVED.items():
            source = source.replace(f"from ..{old} import", f"from ..{new} import")
        source = re.sub(r"^from \.\.member import (\([^)]*\)|.*)", _import_features_apart, source, flags=re.MULTILINE)
        file.write_text(source, "utf-8")


def _import_features_apart(statement: re.Match[str]) -> str:
    """Return one import for each name, because the names of features were once in the module `member`."""
    names = re.findall(r"\w+", statement[1])
    return "\n".join(f"from ..{'member' if hasattr(member, name) else 'features'} import {name}" for name in names)


def _use_todays_names(folder: Path) -> None:
    """Give classes their present names, and write "generation" for "lineage", which only `View` has kept."""
    for file in list(folder.glob("*.py")):
        source = file.read_text("utf-8").replace("lineage", "generation")
        file.unlink()
        source = re.sub(r"\b(view|mine|left|decided)\.generation\b", r"\1.lineage", source)
        source = re.sub(r"\w+", lambda word: _RENAMED.get(word[0], word[0]), source)
        file.with_name(file.name.replace("lineage", "generation")).write_text(source, "utf-8")


def as_released(row: ClusterRowContents | None) -> ClusterRowContents | None:
    """Return a row without the fields that the release does not know."""
    return row and replace(
        row, is_announced=False, guests=(), checks_guests=False, alternatives=(), classes=frozenset()
    )
