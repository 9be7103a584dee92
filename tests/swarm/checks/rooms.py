"""Checks of the followed list and of the presence."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import process_of, record
from .promises import Violation


def _running() -> set[str]:
    return {process_of(node) for node in record.cluster.running}


def followers_have_the_list() -> Iterator[Violation]:
    """Each follower has the start of the stored list, and all of it if its node still runs."""
    stored = record.survey.lines
    if stored is None:
        return
    for follower in record.followers:
        expected = stored if follower.process in _running() else stored[: len(follower.lines)]
        if follower.lines != expected:
            yield Violation("follow-differs", f"{follower.process} has {follower.lines}, and the actor {stored}")


def onlookers_see_who_is_present() -> Iterator[Violation]:
    running = _running()
    present = {id: process for id, process in record.present.items() if process in running}
    for onlooker in record.onlookers:
        if onlooker.process in running and onlooker.entries != present:
            yield Violation("presence-differs", f"{onlooker.process} sees {onlooker.entries}, not {present}")


CHECKS = [followers_have_the_list, onlookers_see_who_is_present]
