"""A signal handler that `signal.getsignal` and `signal.signal` report as `SIG_DFL`.

Libraries set their own handler only if they find the default action, or call the previous handler unless it is that.
Both functions convert a handler that equals a member of `signal.Handlers` to that member, so a callable 0 is reported
as the default action. Their counterparts in `_signal` convert nothing, and take only a plain `int` for an action.
"""

import importlib
import signal
from collections.abc import Callable
from typing import Any

_signal: Any = importlib.import_module("_signal")


class _HiddenHandler(int):
    function: Callable[[int, object], None]

    def __call__(self, number: int, frame: object) -> None:
        self.function(number, frame)


def set_hidden_handler(number: int, function: Callable[[int, object], None]) -> None:
    """Handle a signal with a function. Code that replaces it, and restores what it found, sets the default action."""
    handler = _HiddenHandler(signal.SIG_DFL)
    handler.function = function
    _signal.signal(number, handler)


def has_default_action(number: int) -> bool:
    """Return whether a signal has the default action, and not just a hidden handler."""
    handler = _signal.getsignal(number)
    return type(handler) is int and handler == signal.SIG_DFL
