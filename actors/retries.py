"""Repeats an ask that failed for a passing reason, as far as its `Certainty` makes that safe."""

import asyncio
import math
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, CallError, CallTimeout, ConfigError, MailboxFull, StoreError, Unreachable
from ringcast.logger import get_logger

from .messages import Message
from .ref import ActorRef, display
from .supervision import Backoff
from .turn import running_turn
from .verbs import message_parts

_LEAST_SHARE = 0.6
"""The least share of a refused call's remaining time that is waited. The calls ahead of it take at least as much."""

_LONG_WAIT = 6.0
"""Seconds of waiting that are warned of, because all other delays together are shorter."""


@dataclass(frozen=True, slots=True)
class Retry:
    """A configurable version of `retry`: ``await Retry(attempts=10, idempotent=True)(lamp.turn, "on")``.

    Attributes:
        attempts: The maximum number of calls, including the first. Each has the ref's full timeout. If a call is
            rejected early because of overload, the next attempt waits for most of that call's remaining time.
        backoff: The delays between the calls.
        idempotent: Declare that the handler may safely run twice, so that any certainty allows a retry.
    """

    attempts: int = 7
    backoff: Backoff = field(default_factory=Backoff)
    idempotent: bool = False

    def __post_init__(self) -> None:
        """Validate the settings."""
        if type(self.attempts) is not int or self.attempts < 1:
            raise ConfigError(f"Retry(attempts={self.attempts!r}): it takes a whole number, at least 1")
        if not isinstance(self.backoff, Backoff):
            raise ConfigError(f"Retry(backoff={self.backoff!r}): it takes a Backoff(…)")

    async def __call__[**P, R](self, method: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Ask, and return the first reply; see `retry`."""
        ref, message = message_parts(method, "retry")
        if message.streams:
            raise TypeError(f"{message.name} streams its reply, and a stream cannot be resumed: iterate over it")
        may_run_twice = self.idempotent or _is_idempotent(ref, message)
        uncertain: Exception | None = None
        attempt = 1
        has_warned = False
        while True:
            try:
                return await method(*args, **kwargs)
            except (Unreachable, MailboxFull, CallTimeout, StoreError) as error:
                if not _has_not_run(error, ref, message):
                    if not may_run_twice:
                        raise
                    uncertain = error
                if attempt == self.attempts:
                    if uncertain is None or uncertain is error:
                        raise
                    raise uncertain from error  # NOT_SENT would be untrue of the attempts as a whole
                unused = (error.retry_after or 0.0) if isinstance(error, CallError) else 0.0
                unused = min(unused, _left_of_turn() / (self.attempts - attempt + 1))
                if unused > _LONG_WAIT and not has_warned and isinstance(error, CallError):
                    has_warned = True
                    _warn_of_wait(error)
            rng = random.Random()  # spreads the callers of a burst, so that the actor has work all the while
            await asyncio.sleep(self.backoff.delay(attempt, rng) + unused * rng.uniform(_LEAST_SHARE, 1.0))
            attempt += 1


def _warn_of_wait(error: CallError) -> None:
    get_logger("ringcast").warning(
        "retry waits for an overloaded actor, for most of the ref's timeout between its attempts",
        node=error.node,
        actor=error.actor,
        advice="to give up sooner, put it in asyncio.timeout(…), or give the ref a shorter timeout",
    )


def _left_of_turn() -> float:
    """Return the seconds to the deadline of the running handler, which all attempts share."""
    turn = running_turn()
    if turn is None or not turn.cell.is_running(turn.number):
        return math.inf
    return max(float(turn.envelope.deadline) - monotonic(), 0.0)


async def retry[**P, R](method: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Call a handler, and retry automatically whenever that is safe: ``await retry(cart.add, "tea")``.

    `Unreachable`, `MailboxFull` and `CallTimeout` are retried if the handler has certainly not run. If it may have run,
    these errors and `StoreError` are retried only for a `read_only` handler, or for a call to a durable actor with an
    idempotency key. Other errors are raised immediately. There are 7 attempts, each with the ref's timeout, and about 6
    s of backoff in total. Use `Retry` to change these settings.
    """
    return await Retry()(method, *args, **kwargs)


def _is_idempotent(ref: ActorRef, message: Message) -> bool:
    """Return whether a second run is harmless. Only durable actors remember a key when their node is lost."""
    has_key = ref._options is not None and ref._options.idempotency_key is not None
    return message.options.read_only or (has_key and message.is_transaction)


def _has_not_run(error: Exception, ref: ActorRef, message: Message) -> bool:
    """Return whether this very call was not sent. A handler that did run may pass on the error of a call of its own."""
    return (
        isinstance(error, CallError)
        and error.certainty is NOT_SENT
        and error.actor == display(ref._type_name, ref._key)
        and error.method in (None, message.name)
    )
