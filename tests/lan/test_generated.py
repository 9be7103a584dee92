"""The first seeds of the LAN story, and planted bugs that it must find. ``python -m tests.lan`` runs a thousand."""

from __future__ import annotations

from typing import Any

import pytest

from ringcast.runtime.supervision.rejoining.stop_log import StopLog
from ringcast.runtime.supervision.rejoining.tree_changes import TreeChanges
from ringcast.runtime.supervision.watches.always_on import AlwaysOnActors

from .story import check

pytestmark = pytest.mark.slow


@pytest.mark.smoke
@pytest.mark.parametrize("seed", [*range(6), 6127, 30147])
def test_all_that_should_run_does_so_once_after_each_healing(seed: int) -> None:
    check(seed)


async def _restore_nothing(*args: Any, **options: Any) -> None:
    pass


@pytest.mark.parametrize(
    ("owner", "method", "bug", "finding"),
    [
        (StopLog, "cancels", lambda *args, **options: False, "stopped"),
        (AlwaysOnActors, "revive", lambda *args: None, "sampler should be running"),
        (TreeChanges, "restore", _restore_nothing, "tree/"),
    ],
)
def test_a_planted_bug_is_found(
    monkeypatch: pytest.MonkeyPatch, owner: type, method: str, bug: object, finding: str
) -> None:
    def check_many() -> None:
        for seed in range(300):
            check(seed)

    monkeypatch.setattr(owner, method, bug)
    with pytest.raises(AssertionError, match=f"^[^\n]*{finding}"):
        check_many()
