"""The differences that are meant, because a release's result was wrong.

Each kind names the fault that must show in the release's lines, and all that may differ because of it. The lines are
those of `workflows.Player.effects`: a word for the sort of line, the name of a part, and what it did.
"""

from __future__ import annotations

import itertools
import re
from collections import Counter

from tests.released.generated.comparison import Correction

UNDO = "-undo"
"""The end of the name of each part that stands in an ``except`` or a ``finally``."""
CANCELLED = "is cancelled"
"""The words of the act that stands for a call of ``cancel``."""
WITH_CHILDREN = f"{CANCELLED} with its children"


def _missing(lines: list[str], others: list[str], sort: str) -> list[str]:
    """Return the lines of one sort that `others` does not have, or has less often."""
    return [line for line in Counter(lines) - Counter(others) if line.startswith(f"{sort} ")]


def _is_undo(line: str) -> bool:
    return line.split()[1].endswith(UNDO)


def _before_cancellation(lines: list[str]) -> list[str]:
    return list(itertools.takewhile(lambda line: CANCELLED not in line, lines))


def _ordinary_acts(lines: list[str]) -> list[str]:
    return [line for line in lines if line.startswith("act ") and not _is_undo(line) and CANCELLED not in line]


def _only_compensates_more(old: list[str], new: list[str]) -> bool:
    """Return whether a cancelled run has lost nothing, and has gained nothing but compensation. All kinds need it."""
    lost_steps = _missing(old, new, "step")
    return (
        any(CANCELLED in line for line in old)
        and _before_cancellation(old) == _before_cancellation(new)
        and _ordinary_acts(old) == _ordinary_acts(new)
        and not _missing(old, new, "act")
        and not any(line in old and line.endswith("begins") for line in _missing(new, old, "act"))
        and not _missing(old, new, "saved")
        and all(map(_is_undo, _missing(new, old, "saved")))
        and all(map(_is_undo, _missing(old, new, "items")))
        and not any(" done," in line or " failed," in line for line in lost_steps)
        and not any(line.endswith("has ended") for line in _missing(old, new, "handler"))
    )


def _ends_alike(old: list[str], new: list[str]) -> bool:
    """Return whether the run ends in the same way, and no sooner: a `cancel` that found it alive still does."""
    is_sooner = any(line.endswith("True") for line in _missing(old, new, "answer"))
    return not _missing(old, new, "status") and not _missing(old, new, "result") and not is_sooner


def _changed_outcomes(old: list[str], new: list[str]) -> list[str]:
    """Return the outcomes that only the release has. How many `RunCancelled` an exception group has does not count."""

    def with_one(lines: list[str]) -> list[str]:
        return [re.sub(r"('RunCancelled', )+'RunCancelled'", "'RunCancelled'", line) for line in lines]

    return _missing(with_one(old), with_one(new), "outcome")


def _was_cut_off(outcome: str) -> bool:
    return "CancelledError" in outcome


def _is_of_a_race(outcome: str) -> bool:
    """Return whether an outcome says which tasks `asyncio.wait` has found done."""
    return re.search(r" \[(True|False)(, (True|False))+]$", outcome) is not None


def _tasks_were_cut_off(old: list[str], new: list[str]) -> bool:
    changed = _changed_outcomes(old, new)
    return (
        any(map(_was_cut_off, changed))
        and all(_was_cut_off(line) or _is_of_a_race(line) for line in changed)
        and _only_compensates_more(old, new)
        and _ends_alike(old, new)
    )


def _tasks_ended_early(old: list[str], new: list[str]) -> bool:
    return (
        not _missing(new, old, "act")
        and not _missing(new, old, "step")
        and all(map(_is_of_a_race, _missing(old, new, "outcome") + _missing(new, old, "outcome")))
        and _only_compensates_more(old, new)
        and _ends_alike(old, new)
    )


def _run_never_ended(old: list[str], new: list[str]) -> bool:
    return (
        _missing(old, new, "status") in (["status running"], ["status waiting"])
        and "status cancelled" in new
        and not _changed_outcomes(old, new)
        and _only_compensates_more(old, new)
    )


def _child_went_on(old: list[str], new: list[str]) -> bool:
    return (
        any(line.endswith("goes on") for line in _missing(old, new, "handler"))
        and any(line.endswith(WITH_CHILDREN) for line in old)
        and not _changed_outcomes(old, new)
        and _only_compensates_more(old, new)
        and _ends_alike(old, new)
    )


def _second_cancellation_cut_off(old: list[str], new: list[str]) -> bool:
    changed = _changed_outcomes(old, new)
    hit = [line for line in changed if _is_undo(line) and "RunCancelled" in line]
    return (
        sum(CANCELLED in line for line in old) > 1
        and bool(hit)
        and all(line in hit or _was_cut_off(line) for line in changed)
        and _only_compensates_more(old, new)
        # A task group that was cut off may now finish first, so that the run ends with its group of `RunCancelled`.
        and _ends_alike(old, [line.replace("raises ExceptionGroup", "raises RunCancelled") for line in new] + new)
    )


def _second_cancellation_was_used_up(old: list[str], new: list[str]) -> bool:
    """Return whether the second cancellation, instead of a compensation, now stops the ordinary steps behind that."""
    acts = _ordinary_acts(new)
    return (
        sum(CANCELLED in line for line in old) > 1
        and any(_is_undo(line) and "RunCancelled" in line for line in _changed_outcomes(old, new))
        and any(not _is_undo(line) and "RunCancelled" in line for line in _changed_outcomes(new, old))
        and _before_cancellation(old) == _before_cancellation(new)
        and _ordinary_acts(old)[: len(acts)] == acts
        and _ends_alike(old, new)
    )


def _watcher_heard_lost(old: list[str], new: list[str]) -> bool:
    """Return whether the one difference of a tree is a single notice that says "lost" instead of "stopped".

    The release gives either for an actor that is stopped while a node leaves. Its other timings do not excuse that,
    because they also decide other races of the same story in another way.
    """
    changed = [(before, after) for before, after in zip(old, new, strict=False) if before != after]
    if len(old) != len(new) or len(changed) != 1:
        return False
    before, after = changed[0]
    steps = [line for line in old[: old.index(before)] if not line.startswith(" ")]
    return (
        before.endswith("its watcher: stopped")
        and after == before.removesuffix("stopped") + "lost"
        and any(step.startswith("leave ") for step in steps[-1:])
    )


CORRECTIONS = [
    Correction(
        "8f42bf3a",
        "a cancelled run ended with its first task, so the others lost their RunCancelled or their compensation",
        _tasks_were_cut_off,
    ),
    Correction(
        "8f42bf3a",
        "a cancelled task ended without waiting for the compensations of its siblings; the same steps act",
        _tasks_ended_early,
    ),
    Correction("8f42bf3a", "a cancelled run whose tasks waited for each other never ended", _run_never_ended),
    Correction("8f42bf3a", "a child went on after cancel(children=True)", _child_went_on),
    Correction("8f42bf3a", "a second cancel() cut a compensation off half-way", _second_cancellation_cut_off),
    Correction(
        "8f42bf3a",
        "a second cancel() cut a compensation off; it now waits, and stops the next step behind the compensation",
        _second_cancellation_was_used_up,
    ),
    Correction(
        "8f42bf3a",
        "no correction, but a race of the release too: a stop during a leave is reported as lost",
        _watcher_heard_lost,
    ),
]
