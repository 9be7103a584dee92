"""The differences from the release before that are meant, because its result was wrong.

Each kind names the fault that must show in the release's lines, and all that may differ because of it. The lines are
those of `workflows.Player.effects`: a word for the sort of line, the name of a part, and what it did. The list begins
anew with each release.
"""

from __future__ import annotations

import itertools
from collections import Counter

from tests.released.generated.comparison import Correction

UNDO = "-undo"
"""The end of the name of each part that stands in an ``except`` or a ``finally``."""
CANCELLED = "is cancelled"
"""The words of the act that stands for a call of ``cancel``."""
WITH_CHILDREN = f"{CANCELLED} with its children"


def _before_cancellation(lines: list[str]) -> list[str]:
    return list(itertools.takewhile(lambda line: CANCELLED not in line, lines))


def _ordinary_effects(lines: list[str]) -> Counter[str]:
    """Return what the steps outside compensations have done and saved."""
    effects = (line for line in lines if line.startswith(("act ", "saved ")) and CANCELLED not in line)
    return Counter(line for line in effects if not line.split()[1].endswith(UNDO))


def _cancellation_was_used_up(old: list[str], new: list[str]) -> bool:
    """Return whether the workflow that swallows exceptions now ends with its cancellation, and does nothing more."""
    return (
        any(line.startswith("outcome swallowing.") and "RunCancelled" in line for line in old)
        and any(line.startswith("outcome swallowing ") and "RunCancelled" in line for line in new)
        and "handler swallowing has ended" in new
        and _before_cancellation(old) == _before_cancellation(new)
        and _ordinary_effects(new) <= _ordinary_effects(old)
    )


CORRECTIONS = [Correction("a run went on after an `except` had caught its cancellation", _cancellation_was_used_up)]
