"""`follow` and `presence` agree with their model under faults, and the model notices when they do not."""

from __future__ import annotations

import re
import traceback
from typing import Any

import pytest

from ringcast.runtime.shared.followed.rules import ListCursor
from ringcast.runtime.shared.presence.member_rules import PresenceState

from .story import play

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(12))
def test_readers_agree_with_the_model(seed: int) -> None:
    story = play(seed)
    assert all(browser.deliveries for browser in story.browsers)
    assert story.visits


def constant(value: object) -> Any:
    def method(*args: object) -> object:
        return value

    return method


@pytest.mark.parametrize(
    ("owner", "name", "bug", "found"),
    [
        (ListCursor, "position", property(constant("-0")), "repeated"),
        (ListCursor, "_skip_to", constant(0), "removed long before|miscounted"),
        (PresenceState, "_report", constant([]), "vanished|ghosts"),
    ],
)
def test_the_model_finds_a_planted_bug(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, bug: object, found: str
) -> None:
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises((AssertionError, ExceptionGroup)) as raised:
        list(map(play, range(12)))
    assert re.search(f"AssertionError: ({found})", "".join(traceback.format_exception(raised.value)))
