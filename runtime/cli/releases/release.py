"""`CodeRelease`: what a worker announces about its code, and the rule for which it must take. No I/O and no clock.

Each deployment has a higher number than those before it, even if it sends earlier code. So a rollback is an ordinary
deployment.
"""

import re
from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from ....discovery.features import CODE

DIGEST = "[0-9a-f]{16}"
"""The pattern of the name by which a release's content is known."""

_FEATURE = re.compile(rf"({DIGEST}) ([0-9]{{1,18}}) (settled|rolling)")


class CodeRelease(NamedTuple):
    """One deployment of some code. It is settled once the command has seen all workers run it."""

    number: int
    digest: str
    is_settled: bool = False

    @property
    def feature(self) -> str:
        """The value of the feature `CODE`."""
        return f"{self.digest} {self.number} {'settled' if self.is_settled else 'rolling'}"

    @classmethod
    def parse(cls, feature: str) -> CodeRelease | None:
        """Undo `feature`. Return None for any other text."""
        found = _FEATURE.fullmatch(feature)
        return None if found is None else cls(int(found[2]), found[1], found[3] == "settled")

    @classmethod
    def announced_in(cls, features: Mapping[str, str]) -> CodeRelease | None:
        """Return the release that a member runs, if any."""
        return cls.parse(features.get(CODE, ""))


def release_to_take(
    own: CodeRelease | None, others: Iterable[CodeRelease], *, is_joining: bool, failed: Container[str]
) -> CodeRelease | None:
    """Return the release that a worker must have before it hosts anything, or None if its own will do.

    A release that is not settled spreads only by the command, so a deployment that has stopped stays where it is. A
    worker that joins takes such a release too, since all others may run it. It is excused if that has failed.

    Args:
        own: The release that the worker runs.
        others: Those of the other members.
        is_joining: Whether the worker has hosted nothing since it joined.
        failed: The digests of the releases that do not run on this worker.
    """
    newer = (release for release in others if own is None or release > own)
    binding = (release for release in newer if release.is_settled or (is_joining and release.digest not in failed))
    return max(binding, default=None)
