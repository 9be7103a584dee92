"""A pytest plugin that runs those of joblib's tests that take loky as a parameter with ringcast's backend instead."""

from __future__ import annotations

import importlib
import multiprocessing
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast import Executor, NodeConfig
from tests.integration.outside_suites import exceptions
from tests.unit.runtime.places import new_cluster


def pytest_collection_modifyitems(items: list[Any]) -> None:
    left_out = exceptions("joblib")
    items[:] = [item for item in items if _loky_parameters(item) and item.originalname not in left_out]
    for item in items:
        item.callspec.params.update(dict.fromkeys(_loky_parameters(item), "ringcast"))


def _loky_parameters(item: Any) -> list[str]:
    parameters: dict[str, object] = item.callspec.params if hasattr(item, "callspec") else {}
    if "back_compat_backend" in parameters.values():  # loky under another name, whose workers have no executor
        return []
    return [name for name, value in parameters.items() if type(value) is str and value == "loky"]


@pytest.fixture(scope="session", autouse=True)
def executor() -> Iterator[None]:
    importlib.import_module("ringcast.joblib")
    multiprocessing.set_forkserver_preload(["ringcast.joblib"])  # pools do not inherit imports
    with Executor(cluster=new_cluster(), discovery=[], config=NodeConfig(task_slots=4)):
        yield
