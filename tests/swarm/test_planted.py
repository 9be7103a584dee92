"""Each check of the swarm fires when a bug is planted for it."""

from __future__ import annotations

import pytest

from .checks.promises import PROMISES
from .planted import BUGS, Bug
from .story import play

SECONDS = 3.0
QUICK = ("ran-twice", "save-lost", "too-many-holders")


def test_every_promise_has_a_bug() -> None:
    assert {bug.kind.partition(":")[0] for bug in BUGS} == set(PROMISES)


def test_every_bug_names_code_that_exists() -> None:
    for bug in BUGS:
        with pytest.MonkeyPatch.context() as patch:
            bug.plant(patch)  # raises `AttributeError` after a method has been renamed


@pytest.mark.parametrize(
    "bug", [pytest.param(bug, id=bug.kind, marks=() if bug.kind in QUICK else pytest.mark.slow) for bug in BUGS]
)
def test_a_planted_bug_is_found(bug: Bug, monkeypatch: pytest.MonkeyPatch) -> None:
    bug.plant(monkeypatch)
    # The first seed nearly always does. The others keep a change of timing from failing the test.
    assert any(kind.startswith(bug.kind) for seed in range(8) for kind in play(seed, bug.switches, SECONDS))
