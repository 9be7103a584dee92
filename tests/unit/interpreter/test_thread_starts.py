"""A thread is started without the value of the chosen variable."""

from __future__ import annotations

import threading
from contextvars import ContextVar

import pytest

from ringcast.interpreter import thread_starts

chosen: ContextVar[str | None] = ContextVar("chosen")


@pytest.mark.parametrize(("inherits", "at_start"), [(True, None), (False, "mine")])
def test_the_start_is_wrapped_only_where_threads_inherit(
    monkeypatch: pytest.MonkeyPatch, inherits: bool, at_start: str | None
) -> None:
    seen: list[str | None] = []

    def start(self: threading.Thread) -> None:
        seen.append(chosen.get())

    monkeypatch.setattr(threading.Thread, "start", start)
    monkeypatch.setattr(thread_starts, "INHERITS", inherits)
    thread_starts.clear_in_new_threads(chosen)
    token = chosen.set("mine")
    threading.Thread().start()
    assert (seen, chosen.get()) == ([at_start], "mine")
    chosen.reset(token)
