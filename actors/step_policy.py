"""`StepPolicy`: the options of one step, and the rule for its next try."""

import inspect
import math
import random
from collections.abc import Callable
from datetime import timedelta
from typing import Literal, NamedTuple, TypedDict

from ringcast.errors import ConfigError, RunCancelled, StepInterrupted

from .messages import TIMEOUT_MAX, is_timeout
from .reminders import in_seconds
from .supervision import Backoff

type RetryIf = Callable[[Exception], bool | float | timedelta]
"""Judges a step's exception: False if it is final, True for another try, or the time to wait before that."""


class StepKeywords(TypedDict, total=False):
    """The options of a step; see `Context.step`."""

    tries: int
    once: bool
    timeout: float | timedelta | None
    backoff: Backoff | None
    retry_if: RetryIf | None


class StepPolicy(NamedTuple):
    """The checked options of a step. `timeout` is in seconds."""

    tries: int = 1
    once: bool = False
    timeout: float | None = None
    backoff: Backoff | None = None
    retry_if: RetryIf | None = None

    def pause(self, error: Exception, tries: int, usual: Backoff, rng: random.Random) -> float | None:
        """Return the seconds until the try after `tries` failed ones, or None if there is to be none.

        Raises:
            TypeError: If `retry_if` returns something else than it may. Its own exceptions pass too.
        """
        if tries >= self.tries or isinstance(error, RunCancelled | StepInterrupted):
            return None
        verdict: object = True if self.retry_if is None else self.retry_if(error)
        if isinstance(verdict, bool):
            return (self.backoff or usual).delay(tries, rng) if verdict else None
        seconds = in_seconds(verdict) if isinstance(verdict, timedelta) else verdict
        if not isinstance(seconds, int | float) or math.isnan(seconds):
            raise TypeError(f"retry_if has returned {verdict!r:.100}, but must return a bool or a delay in seconds")
        return min(max(seconds, 0.0), TIMEOUT_MAX)


_PLAIN = StepPolicy()


def checked_policy(
    name: object,
    tries: int,
    once: bool,
    timeout: float | timedelta | None,
    backoff: Backoff | None,
    retry_if: RetryIf | None,
    given_to: Literal["step", "@job"] = "step",
) -> StepPolicy:
    """Return the policy of a step, or raise `ConfigError` if an option has a value that it cannot have."""
    if isinstance(tries, bool) or not isinstance(tries, int) or tries < 1:
        raise _refusal(given_to, name, "tries", tries, "a whole number, at least 1")
    if tries == 1 and not once and timeout is None and backoff is None and retry_if is None:
        return _PLAIN
    if (seconds := None if timeout is None else in_seconds(timeout)) is not None and not is_timeout(seconds):
        raise _refusal(given_to, name, "timeout", timeout, "a positive number of seconds, a timedelta, or None")
    if backoff is not None and not isinstance(backoff, Backoff):
        raise _refusal(given_to, name, "backoff", backoff, "a Backoff(…), or None for the default")
    if retry_if is not None and (not callable(retry_if) or inspect.iscoroutinefunction(retry_if)):
        raise _refusal(given_to, name, "retry_if", retry_if, "a function of the exception that is not async")
    limit = None if seconds is None or seconds == math.inf else min(seconds, TIMEOUT_MAX)
    return StepPolicy(tries, once, limit, backoff, retry_if)


def _refusal(given_to: str, name: object, option: str, value: object, takes: str) -> ConfigError:
    keyword = "name=" if given_to == "@job" else ""
    return ConfigError(f"{given_to}({keyword}{name!r:.100}, {option}={value!r:.100}): it takes {takes}")
