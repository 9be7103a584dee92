"""Judges what a generated program has done on a release and on this checkout."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Sequence
from dataclasses import dataclass

Effects = dict[str, list[str]]
"""The lines that say what each program of a seed has done, by the program's name."""

TIMINGS = 32
"""How often the release plays a seed at most, each time with its races decided in another way."""
DIFF_LINES = 30

RACE = "the release does the same under another timing"


@dataclass(frozen=True)
class Correction:
    """A kind of difference that is meant, because the release's result was wrong.

    Attributes:
        reason: What was wrong.
        explains: Takes a program's lines on the release and on the checkout, and returns whether this is the kind.
    """

    reason: str
    explains: Callable[[list[str], list[str]], bool]


@dataclass(frozen=True)
class Difference:
    """A program whose effects differ. Without an `excuse`, which is `RACE` or a correction's reason, it is a break."""

    program: str
    old: list[str]
    new: list[str]
    excuse: str | None

    def diff(self, *, is_whole: bool = False) -> str:
        """Return the first lines of a unified diff, or all lines of both sides in that form."""
        context = len(self.old) if is_whole else 2
        lines = list(difflib.unified_diff(self.old, self.new, "release", "checkout", n=context, lineterm=""))
        if len(lines) > DIFF_LINES and not is_whole:
            lines[DIFF_LINES:] = [f"... and {len(lines) - DIFF_LINES} more lines"]
        return "\n".join(lines)


def compare(on_release: Callable[[int], Effects], new: Effects, corrections: Sequence[Correction]) -> list[Difference]:
    """Return the programs of a seed whose effects differ.

    The commits send different messages, so one seed may decide a race differently on each. A difference counts as a
    race only if the release, under some other timing, does exactly what the checkout has done.

    Args:
        on_release: Takes the number of a timing, and returns the release's effects.
        new: The checkout's effects under timing 0.
        corrections: The differences that are meant.
    """
    timings = [on_release(0)]

    def excuse(program: str, lines: list[str]) -> str | None:
        for number in range(TIMINGS):
            if number == len(timings):
                timings.append(on_release(number))
            old = timings[number].get(program, [])
            if old == lines:
                return RACE
            for correction in corrections:
                if correction.explains(old, lines):
                    return correction.reason
        return None

    differences: list[Difference] = []
    for program in timings[0] | new:
        old, lines = timings[0].get(program, []), new.get(program, [])
        if old != lines:
            differences.append(Difference(program, old, lines, excuse(program, lines)))
    return differences
