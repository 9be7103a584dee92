"""Dask's local scheduler on an executor, with a second machine."""
# pyright: basic

from __future__ import annotations

import importlib
import time
from pathlib import Path
from typing import Any

import pytest

from ringcast import Unreachable
from tests.unit.runtime.tasks.machines import machine

pytestmark = pytest.mark.slow

dask, bag, dataframe = map(importlib.import_module, ("dask", "dask.bag", "dask.dataframe"))


@pytest.mark.skipif(not Path("/proc/self/cwd").exists(), reason="needs a path that is another folder on each node")
def test_a_shuffle_on_disk_loses_no_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def slowly(value: Any) -> Any:
        time.sleep(0.1)
        return value

    (tmp_path / "near").mkdir()
    monkeypatch.chdir(tmp_path / "near")
    with (
        machine(tmp_path / "far") as far,
        far.executor(1) as pool,
        dask.config.set(scheduler="processes", pool=pool, chunksize=1, temporary_directory="/proc/self/cwd"),
    ):
        groups = bag.range(400, npartitions=8).map_partitions(slowly).groupby(lambda n: n % 7)
        assert groups.map(lambda group: len(group[1])).sum().compute() == 400
        frame = dataframe.from_dict({"key": [n * 7 % 101 for n in range(400)]}, npartitions=8)
        assert frame.map_partitions(slowly, meta=frame._meta).shuffle("key").map_partitions(len).compute().sum() == 400
        assert list(Path().glob("*.partd"))
    assert not list(tmp_path.glob("*/*.partd"))


def test_a_shuffle_fails_when_its_files_are_lost(tmp_path: Path) -> None:
    with machine(tmp_path / "far", profile="lan") as far, far.executor() as pool:

        def kill_before_collecting(key: Any, *_: object) -> None:
            if "groupby-collect" in str(key):
                far.process.kill()

        groups = bag.range(40, npartitions=2).groupby(lambda n: n % 7)
        callback = importlib.import_module("dask.callbacks").Callback(pretask=kill_before_collecting)
        with callback, pytest.raises(Unreachable):
            groups.compute(scheduler="processes", pool=pool, chunksize=1)
