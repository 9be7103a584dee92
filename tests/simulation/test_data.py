"""Queues, kept topics and dicts keep their promises under faults, and the story notices when they do not."""

from __future__ import annotations

import pytest

from ringcast.runtime.shared.queues.ledger import Ledger
from ringcast.runtime.simulation import simulate

from .data_stories import data

pytestmark = pytest.mark.slow


def test_nothing_is_lost_or_repeated_without_cause() -> None:
    simulate(data, [0, 1, 2, 10, 24])  # in the last two, a grant reaches a paused node


def test_an_owner_that_forgets_its_accounts_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    async def load_nothing(self: Ledger) -> None:
        pass

    monkeypatch.setattr(Ledger, "load", load_nothing)
    with pytest.raises(AssertionError, match="handled"):
        simulate(data, range(5))
