"""Checks of batched calls to a pool. Sending a call to another actor must break no promise of an ordinary ask."""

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


CHECKS = (predictions,)
