"""Checks of pools. Sending a message to another actor must break no promise of an ordinary ask or tell."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import record
from .promises import Violation


def predictions() -> Iterator[Violation]:
    for prediction in record.predictions.values():
        if prediction.is_ok and prediction.result != prediction.id:
            yield Violation("wrong-reply:pool", prediction)
        if len(prediction.runs) > 1:
            yield Violation("ran-twice:pool", prediction)
        if prediction.is_refused and prediction.runs:
            yield Violation("not-sent-ran:pool", prediction)


def lessons() -> Iterator[Violation]:
    may_lose_tells = record.was_harsh or record.had("reset")
    for lesson in record.lessons.values():
        if len(lesson.runs) > 1:
            yield Violation("ran-twice:pool", lesson)
        if lesson.is_ok and not lesson.runs and not may_lose_tells:
            yield Violation("pool-tell-lost", lesson)


CHECKS = (predictions, lessons)
