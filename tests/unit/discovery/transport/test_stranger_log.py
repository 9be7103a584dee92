"""Strangers cannot flood the log, nor silence it for good."""

from __future__ import annotations

from collections import Counter

import pytest
from structlog.testing import capture_logs

from ringcast._timing import repeated_lines
from ringcast.discovery.transport.stranger_log import StrangerLog
from ringcast.logger import get_logger
from ringcast.security.material import FromSecret
from ringcast.security.secret import Secret, new_key
from ringcast.security.trust import Trust


def test_a_hundred_strangers_are_logged_and_later_ones_again(monkeypatch: pytest.MonkeyPatch) -> None:
    trust = Trust(FromSecret(Secret((new_key(1),)).render().encode(), None), "shop")
    strangers = StrangerLog(trust, (), Counter(), get_logger("ringcast.discovery"), lambda _: None)
    with capture_logs() as logs:
        monkeypatch.setattr(repeated_lines, "monotonic", lambda: 0.0)
        for number in range(300):
            strangers.impostor("a", str(number // 2))
        monkeypatch.setattr(repeated_lines, "monotonic", lambda: 61.0)
        strangers.impostor("a", "late")
    assert [entry["shown_by"] for entry in logs] == [*map(str, range(100)), "late"]
    assert logs[-1]["skipped"] == 50
