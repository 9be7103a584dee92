"""A signal handler that looks like the default action."""

from __future__ import annotations

import signal

from ringcast.interpreter.signal_handlers import has_default_action, set_hidden_handler


def test_a_hidden_handler_runs_and_is_reported_as_the_default_action() -> None:
    handled: list[int] = []
    before = signal.getsignal(signal.SIGTERM)
    try:
        set_hidden_handler(signal.SIGTERM, lambda number, _: handled.append(number))
        assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
        assert not has_default_action(signal.SIGTERM)
        signal.raise_signal(signal.SIGTERM)
        assert handled == [signal.SIGTERM]

        previous = signal.signal(signal.SIGTERM, signal.SIG_IGN)
        assert previous is signal.SIG_DFL
        assert not has_default_action(signal.SIGTERM)
        signal.signal(signal.SIGTERM, previous)
        assert has_default_action(signal.SIGTERM)
    finally:
        signal.signal(signal.SIGTERM, before)
