"""A module that is first imported during a simulation is patched only for that simulation."""

from __future__ import annotations

import importlib
import sys

import pytest

from ringcast import testing
from ringcast.logger import get_logger
from ringcast.runtime.durable import access

NAMES = "store_use", "server_use", "file_locks"
"""The first imports the others."""


def test_a_module_keeps_no_substitute_that_it_has_imported_from_another(monkeypatch: pytest.MonkeyPatch) -> None:
    importlib.import_module(f"{access.__name__}.{NAMES[0]}")
    for name in NAMES:
        monkeypatch.delitem(sys.modules, f"{access.__name__}.{name}")
        monkeypatch.delattr(access, name)

    async def main() -> None:
        assert importlib.import_module(f"{access.__name__}.store_use").get_logger is not get_logger
        assert sys.modules[f"{access.__name__}.server_use"].uuid is not sys.modules["uuid"]

    testing.simulated(main)()
    assert sys.modules[f"{access.__name__}.store_use"].get_logger is get_logger
    assert sys.modules[f"{access.__name__}.server_use"].uuid is sys.modules["uuid"]
