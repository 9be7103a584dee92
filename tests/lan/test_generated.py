"""The first seeds of the LAN story, and planted bugs that it must find. ``python -m tests.lan`` runs a thousand."""

from __future__ import annotations

from typing import Any

import pytest

from ringcast.runtime.activation.context import timers
from ringcast.runtime.activation.eviction.fenced_actors import FencedActors
from ringcast.runtime.activation.messages.envelope import Envelope
from ringcast.runtime.checkpoints import service
from ringcast.runtime.checkpoints.files import CheckpointFiles
from ringcast.runtime.checkpoints.lone_start import LoneStart
from ringcast.runtime.checkpoints.replica import CheckpointReplica
from ringcast.runtime.checkpoints.service import CheckpointService
from ringcast.runtime.checkpoints.table import CheckpointClock
from ringcast.runtime.supervision.rejoining.stop_log import StopLog
from ringcast.runtime.supervision.rejoining.tree_changes import TreeChanges
from ringcast.runtime.supervision.watches.always_on import AlwaysOnActors

from .device_story import check_devices
from .lone_story import check_lone_start
from .story import check

pytestmark = pytest.mark.slow


@pytest.mark.thorough
@pytest.mark.parametrize("seed", [*range(6), 6127, 30147])
def test_all_that_should_run_does_so_once_after_each_healing(seed: int) -> None:
    check(seed)


def _do_nothing(*args: Any, **options: Any) -> None:
    pass


def _find_nothing(*args: Any) -> list[Any]:
    return []


def _ignore_other_clocks(clock: CheckpointClock, time_us: int, uptime_us: int) -> int:
    return time_us


def _founded_in_1970(generation: str) -> int:
    return 0


async def _restore_nothing(*args: Any, **options: Any) -> None:
    pass


@pytest.mark.parametrize(
    ("owner", "method", "bug", "finding"),
    [
        (StopLog, "cancels", _do_nothing, "stopped"),
        (AlwaysOnActors, "revive", _do_nothing, "sampler should be running"),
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


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(3))
def test_devices_keep_their_checkpoints_and_timers(seed: int) -> None:
    assert check_devices(seed)["writes"] > 20


@pytest.mark.parametrize(
    ("owner", "name", "bug", "finding"),
    [
        (timers, "TimerTick", Envelope, "has not fired"),
        (FencedActors, "add", _do_nothing, "overlap"),
        (CheckpointFiles, "_read_files", _find_nothing, "has lost a checkpoint"),
        (CheckpointService, "_restart_overtaken", _do_nothing, "has lost a checkpoint"),
        (CheckpointClock, "observe", _ignore_other_clocks, "has lost a checkpoint"),
    ],
)
def test_a_bug_that_is_planted_among_the_devices_is_found(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, bug: object, finding: str
) -> None:
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(AssertionError, match=f"^[^\n]*{finding}"):
        list(map(check_devices, range(150)))


@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.thorough), *range(1, 12)])
def test_a_machine_that_starts_alone_overwrites_nothing_that_it_has_missed(seed: int) -> None:
    check_lone_start(seed)


@pytest.mark.parametrize(
    ("owner", "name", "bug"),
    [
        (LoneStart, "note_read", _do_nothing),
        (LoneStart, "load", _restore_nothing),
        (CheckpointReplica, "require_shared", _do_nothing),
        (service, "founded_at", _founded_in_1970),
    ],
)
def test_a_bug_that_is_planted_in_a_lone_start_is_found(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, bug: object
) -> None:
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(AssertionError, match=r"^(wrong values|the counter has fallen|the log names)"):
        list(map(check_lone_start, range(100)))
