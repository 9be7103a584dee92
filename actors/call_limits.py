"""Remembers which calls of a workflow's step had a time limit of their own, from ``using(ref, timeout=…)``.

A step that meets an unavailable actor is normally repeated until that actor is back. That must not override a limit
which the program has set itself. The step's function may make any call, so the router reports those that have one.
"""

from contextvars import ContextVar
from typing import NamedTuple

from ringcast._timing.clock import monotonic


class LimitedCall(NamedTuple):
    """A call with its own time limit. `began` is in monotonic seconds."""

    began: float
    timeout: float


LimitedCalls = dict[tuple[str | None, str | None], LimitedCall]
"""The latest such call of each handler, by the `actor` and the `method` that a `CallError` of it would have."""

limited_calls: ContextVar[LimitedCalls | None] = ContextVar("ringcast_limited_calls", default=None)
"""The calls of the step that is running, or None outside a step."""


def report_limited_call(actor: str, method: str, timeout: float) -> None:
    """Tell the running step, if there is one, that it is making a call with its own time limit."""
    calls = limited_calls.get()
    if calls is not None:
        calls[actor, method] = LimitedCall(monotonic(), timeout)
