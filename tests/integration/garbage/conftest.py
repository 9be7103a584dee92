"""Keeps the tests of cycles independent of what other tests have imported."""

import copyreg

import pytest


@pytest.fixture(autouse=True)
def without_tblib(monkeypatch: pytest.MonkeyPatch) -> None:
    """Undo what another test's import of Dask has registered. The frames that tblib makes up for a copy are cycles."""
    for cls, reducer in list(copyreg.dispatch_table.items()):
        if reducer.__module__.startswith("tblib"):
            monkeypatch.delitem(copyreg.dispatch_table, cls)
