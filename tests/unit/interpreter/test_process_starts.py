"""The private parts of `multiprocessing` through which a worker gives its code to new processes."""

from __future__ import annotations

import multiprocessing.reduction
import multiprocessing.spawn
import socket
from typing import Any

import pytest

from ringcast.interpreter.process_starts import child_reducers, customize_process_starts


def test_the_preparation_and_the_pickler_of_a_start_can_be_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    spawn: Any = multiprocessing.spawn
    reduction: Any = multiprocessing.reduction
    monkeypatch.setattr(spawn, "get_preparation_data", spawn.get_preparation_data)
    monkeypatch.setattr(reduction, "dump", reduction.dump)
    dumped: list[object] = []

    customize_process_starts(lambda: "first", lambda value, file, protocol: dumped.append(value))

    reduction.dump(spawn.get_preparation_data("child"), None, None)
    assert next(iter(spawn.get_preparation_data("child").values())) == "first"
    assert dumped[0]["name"] == "child"  # type: ignore[index]
    assert socket.socket in child_reducers()
