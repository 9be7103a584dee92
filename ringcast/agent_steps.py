"""The rules that the adapters for agent libraries share: how a call becomes a step, and which errors pass.

A library may hand the `RunCancelled` of a tool to its model, and go on. So each call first looks whether the run was
cancelled. From then on no agent makes a call in that run, while the handler's own steps still work, to compensate.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Awaitable, Callable, Iterator
from email.utils import parsedate_to_datetime
from typing import Any, TypeVar, Unpack

from . import Backoff, RunCancelled, current_run
from .errors import NOT_SENT
from .types import CurrentRun, Refs, StepKeywords

T = TypeVar("T")

RETRY_AFTER_MAX = 3600.0
"""The longest wait that a provider can ask for, in seconds."""

_LOST_CONNECTIONS = frozenset(
    {"APIConnectionError", "ConnectionError", "ModelConnectionError", "TimeoutError", "TransportError"}
)
"""The names of base classes in Python, httpx and the providers' SDKs, none of which need be installed."""


def between_steps() -> CurrentRun | None:
    """Return the run in which the calling code may take a step; None outside a run, and inside a step."""
    return run if (run := current_run()) is not None and run.step_id is None else None


def refs_of(given: Refs | None, owner: str) -> Refs:
    """Return `given`, or else the context of the current run."""
    if given is not None:
        return given
    if (run := current_run()) is None:
        raise RuntimeError(f"a {owner} is used outside a run of a resumable handler, so give it a node or a context")
    return run.context


async def take_step(run: CurrentRun, name: str, call: Callable[[], Awaitable[T]], **options: Unpack[StepKeywords]) -> T:
    """Make an agent's call as a step, under a name that may repeat."""
    await check_cancellation(run)
    return await run.step(run.numbered(name[:900]), call, **options)


async def check_cancellation(run: CurrentRun) -> None:
    """Raise `RunCancelled` if the run was ever cancelled."""

    def refuse() -> None:
        raise RunCancelled(f"the run {run.id!r} was cancelled, so its agents make no further call", certainty=NOT_SENT)

    if run.cancellations:  # as a step, or the task would get its own RunCancelled later, when it compensates
        await run.step(run.numbered("cancelled"), refuse)


def emit_token(text: str) -> None:
    """Give a piece of a model's answer to the followers of the run, if there is one."""
    if text and (run := current_run()) is not None and run.step_id is not None:
        run.emit(str.__str__(text))  # LangChain has a subclass, which cannot be stored


def is_transient(error: Exception) -> bool | float:
    """Judge a provider's error for ``retry_if``: an overload or a lost connection passes, and all else is final."""
    for cause in _causes(error):
        response: Any = getattr(cause, "response", None)
        status = getattr(cause, "status_code", None) or getattr(response, "status_code", None)
        if isinstance(status, int) and status >= 400:
            if (status < 500 and status not in (408, 409, 429)) or getattr(cause, "code", "") == "insufficient_quota":
                return False
            return _retry_after(getattr(response, "headers", None) or {}) or True
        if any(base.__name__ in _LOST_CONNECTIONS for base in type(cause).__mro__):
            return True
    return False


MODEL_STEPS: StepKeywords = {"tries": 5, "backoff": Backoff(first=1, limit=30), "retry_if": is_transient}
"""The options of a model call, unless the application gives others."""


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    for _ in range(10):  # a chain may be a cycle
        if error is not None:
            yield error
            error = error.__cause__


def _retry_after(headers: Any) -> float | None:
    def until(date: str) -> float:
        return parsedate_to_datetime(date).timestamp() - time.time()

    for header, read, unit in (("retry-after-ms", float, 0.001), ("retry-after", float, 1), ("retry-after", until, 1)):
        with contextlib.suppress(TypeError, ValueError):
            if 0 < (seconds := read(headers.get(header)) * unit) < math.inf:
                return min(seconds, RETRY_AFTER_MAX)
    return None
