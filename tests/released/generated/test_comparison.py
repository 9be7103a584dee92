"""The comparison of generated programs excuses a difference only for a race of the release, or a listed correction."""

from __future__ import annotations

import pytest

from tests.released.generated.comparison import DIFF_LINES, RACE, TIMINGS, Correction, Difference, Effects, compare
from tests.released.generated.trees import describe

CUT_OFF = [
    "act w.1 begins",
    "act w.1 ends",
    "act w is cancelled",
    "act w.2-undo begins",
    "outcome w.2-undo ['CancelledError']",
    "saved w.1",
    "status cancelled",
]
"""A run whose compensation the release has cut off."""
COMPENSATED = [*CUT_OFF[:4], "act w.2-undo ends", "outcome w.2-undo w.2-undo", *CUT_OFF[5:]]
CORRECTIONS = [Correction("a compensation was cut off", lambda old, new: (old, new) == (CUT_OFF, COMPENSATED))]


def excuses(old: list[str], new: list[str]) -> list[str | None]:
    return [one.excuse for one in compare(lambda _: {"w": old}, {"w": new}, CORRECTIONS)]


def test_equal_effects_need_one_run_of_the_release() -> None:
    timings: list[int] = []

    def on_release(timing: int) -> Effects:
        timings.append(timing)
        return {"w": CUT_OFF}

    assert compare(on_release, {"w": list(CUT_OFF)}, CORRECTIONS) == []
    assert timings == [0]


@pytest.mark.parametrize(("winner", "excuse"), [(TIMINGS - 1, RACE), (TIMINGS, None)])
def test_a_race_excuses_only_what_the_release_has_done_too(winner: int, excuse: str | None) -> None:
    (difference,) = compare(lambda timing: {"w": [f"act {timing} wins"]}, {"w": [f"act {winner} wins"]}, [])
    assert difference.excuse == excuse


def test_a_program_that_one_side_lacks_differs() -> None:
    differences = compare(lambda _: {"old": CUT_OFF}, {"new": CUT_OFF}, CORRECTIONS)
    assert [(one.program, one.excuse) for one in differences] == [("old", None), ("new", None)]


def test_a_correction_holds_in_one_direction() -> None:
    assert excuses(CUT_OFF, COMPENSATED) == [CORRECTIONS[0].reason]
    assert excuses(COMPENSATED, CUT_OFF) == [None]


def test_a_long_diff_is_cut_unless_the_whole_is_wanted() -> None:
    difference = Difference("w", ["same"], ["same", *(f"act {number}" for number in range(100))], None)
    assert len(difference.diff().splitlines()) == DIFF_LINES + 1
    assert difference.diff(is_whole=True).endswith("+act 99")


def test_the_order_of_siblings_counts_unless_a_node_was_lost() -> None:
    events = [("top/a", "starts"), ("top/b", "starts")]
    assert describe(events, has_lost_node=False) != describe(events[::-1], has_lost_node=False)
    assert describe(events, has_lost_node=True) == describe(events[::-1], has_lost_node=True)
