"""Checks of actors that are deleted, expire or are erased."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import Visit, record
from .promises import Violation


def messages() -> Iterator[Violation]:
    if (signatures := record.survey.signatures) is None:
        return
    for visit in record.visits.values():
        count = signatures.count(visit.id)
        if count > (0 if visit.is_refused else 1):
            yield Violation("sent-too-often:visit", visit)
        if visit.is_ok and not count and not _may_be_erased(visit):
            yield Violation("sent-lost:visit", visit)


def _may_be_erased(visit: Visit) -> bool:
    """Return whether an erasure may have found the visit among an actor's unsent messages."""
    on_route = (erasure for erasure in record.erasures if erasure.target in visit.route)
    return any(not erasure.is_ok or (erasure.ended or 0) >= visit.sent for erasure in on_route)


def epochs() -> Iterator[Violation]:
    answered = [visit for visit in record.visits.values() if visit.is_ok]
    for visit in answered:
        for earlier in answered:
            if earlier.route[0] == visit.route[0] and (earlier.ended or 0) < visit.sent and earlier.epoch > visit.epoch:
                yield Violation("epoch-falls", f"{earlier}, and then {visit}")


def remains() -> Iterator[Violation]:
    for kind, what in record.survey.remains:
        yield Violation(f"not-removed:{kind}", what)


CHECKS = (messages, epochs, remains)
