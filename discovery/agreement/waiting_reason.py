"""What a node that serves nothing waits for, in words for whoever has to help. Pure.

A node may wait for long, and rightly: for a majority of those with whom it was a cluster, for a cluster that it may
join, for as many others as it was told to expect. It cannot know whether they are late or gone for good; a person can.
So it says whom it misses, and what to do in either case.
"""

from __future__ import annotations

from collections.abc import Iterable

from ringcast.values import dataclass

from ..member import Member, View

__all__ = ["Outlook", "Patience", "who"]

_REPEATED_AFTER = 600.0
"""Seconds after which the same is logged again: whoever looks at the end of the log should find it there."""

_CHANGED_AFTER = 30.0
"""Seconds before something else is logged: those who come and go must not fill the log."""


@dataclass(frozen=True, slots=True)
class Outlook:
    """Whom a node knows, and what it waits for.

    Attributes:
        view: The view in force, or the last that is known, each member where it is heard now; number 0 and this node
            alone if there has been none.
        waits_for: What has to happen before this node serves, and what a person can do; empty if it serves.
    """

    view: View
    waits_for: str = ""


def who(members: Iterable[Member]) -> str:
    """Return members as people look for them."""
    return ", ".join(f"{member.id} ({member.address})" for member in members)


class Patience:
    """When to say that a node waits: not for a moment's sake, and not again and again."""

    def __init__(self, seconds: float) -> None:
        """Wait so many seconds before the first word."""
        self._seconds = seconds
        self._since: float | None = None
        self._lineage = ""
        self._told = ""
        self._told_at = float("-inf")

    def word(self, outlook: Outlook, now: float) -> str:
        """Return what is to be logged now; empty if nothing is."""
        what = outlook.waits_for
        if not what:
            self._since, self._told = None, ""
            return ""
        if self._since is None or outlook.view.lineage != self._lineage:
            self._since, self._lineage = now, outlook.view.lineage
        pause = _REPEATED_AFTER if what == self._told else _CHANGED_AFTER if self._told else 0.0
        if now < self._since + self._seconds or now < self._told_at + pause:
            return ""
        self._told, self._told_at = what, now
        return what
