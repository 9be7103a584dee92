"""Workflows continue, and retries find them, in a process with another hash seed. No simulated restart has one."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.released.check import CHECKOUT, RELEASES, extract

pytestmark = pytest.mark.slow

RELEASE_0_5 = "97e0fcf6"


def live(source: Path, folder: Path, hash_seed: int, phase: str) -> tuple[list[dict[str, Any]], str]:
    """Run the service on some source of ringcast. Return what it has seen of each workflow, and its log."""
    variables = {
        "PYTHONHASHSEED": str(hash_seed),
        "PYTHONPATH": str(source),
        "RINGCAST_LOG": "warning",
        "XDG_DATA_HOME": str(folder),
    }
    command = [sys.executable, str(Path(__file__).with_name("service.py")), os.environ.get("SEED", "0"), phase]
    done = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout), done.stderr


@pytest.mark.parametrize("change", [pytest.param("restart", marks=pytest.mark.thorough), "upgrade", "rollback"])
def test_each_step_acts_once_and_a_retry_finds_its_run(
    change: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SETS", "unsorted" if change == "restart" else "sorted")
    commit = RELEASE_0_5 if change == "upgrade" else RELEASES[-1]
    old = CHECKOUT if change == "restart" else extract(commit, tmp_path / "old")
    first, _ = live(old if change == "upgrade" else CHECKOUT, tmp_path, 1, "begin")
    second, _ = live(old if change == "rollback" else CHECKOUT, tmp_path, 2, "finish")

    assert [one["expected"] for one in first] != [one["expected"] for one in second], "the orders do differ"
    for before, after in zip(first, second, strict=True):
        assert sorted(before["effects"] + after["effects"]) == sorted(before["expected"])
        if change == "upgrade":
            # Release 0.5 has stored no canonical digest. Only the call of a run that has not ended is compared instead.
            assert after["accepted"] or after["ends early"]
        else:
            assert (after["accepted"], after["joined"]) == (True, True)
