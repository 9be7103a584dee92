"""The attempts of one call to a pool: whether a failed one is repeated on another actor, and how the last one ends."""

from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, ActorStopped, CallError, CallTimeout, Unreachable

from ....actors.ref import POOL, ActorRef, display
from ...codec.exceptions import error_from_wire
from ...flow.refusals import early

if TYPE_CHECKING:
    from ....actors.messages import Message
    from ...activation.host import Host
    from .balancer import Balancer


class PoolAttempts:
    """What one ask or stream has met so far.

    Attributes:
        deadline: In monotonic seconds. All attempts share it.
        idempotency_key: If there is one, it alone chooses the actor.
        refused_by: The actor that has not begun the last attempt; None before the first.
        refusals: The last error of each actor that has not begun an attempt.
    """

    __slots__ = ("_pool", "deadline", "idempotency_key", "message", "refusals", "refused_by")

    def __init__(self, pool: ActorRef, message: Message, seconds: float) -> None:
        self._pool = pool
        self.message = message
        self.deadline = monotonic() + seconds
        self.idempotency_key = pool._options.idempotency_key if pool._options else None
        self.refused_by: ActorRef | None = None
        self.refusals: dict[ActorRef, CallError] = {}

    def needs_free_actor(self, balancer: Balancer) -> bool:
        """Whether the call waits in line for an actor without other calls, and not only for one that has started."""
        message = self.message
        if self.idempotency_key is not None or message.options.read_only or message.options.reentrant:
            return False
        if not (balancer.is_round_robin or message.streams):
            return True
        # These normally wait in a mailbox. From there, an actor that is still loading could not take its share.
        return balancer.has_loading_actor and balancer.can_answer and not message.is_side

    def may_repeat(self, balancer: Balancer, actor: ActorRef, error: CallError) -> bool:
        """Record a failed attempt, and return whether there will be another.

        Other errors than these two are the call's own fault, or mean overload, which repeating would make worse.
        """
        if not (
            isinstance(error, ActorStopped | Unreachable) and error.certainty is NOT_SENT and _is_about(actor, error)
        ):
            return False
        self.refused_by = actor
        self.refusals[actor] = error
        if isinstance(error, Unreachable):
            are_all_lost = all(isinstance(self.refusals.get(other), Unreachable) for other in balancer.actors)
            if are_all_lost or self.idempotency_key is not None:
                self.refusals.clear()
                return False
        error.__traceback__ = None  # it would close a cycle that keeps the call's arguments
        return True

    def add_earlier_refusal(self, actor: ActorRef, error: CallTimeout) -> None:
        """Explain the timeout of a call that was not returned, and may have waited for another attempt to start."""
        if actor in self.refusals and _is_about(actor, error) and not error.was_running:
            error.args = (f"{error.args[0]}; before that, {self.refusals[actor].args[0]}",)

    def timeout_error(self, balancer: Balancer, host: Host) -> CallTimeout:
        """Return the error for a call that no actor has begun, with the reason."""
        seconds_left = self.deadline - monotonic()
        more_time = "more time with using(ref, timeout=…)"
        cause: BaseException | None = None
        if balancer.start_failure is not None:
            cause = error_from_wire(balancer.start_failure, host.codec)
            why = f"could take the call in time, and one could not be started: {type(cause).__name__}: {cause}"
        elif balancer.starting:
            why = f"became free in time, with {len(balancer.starting)} still starting; give the call {more_time}"
        elif self.refused_by is not None and not balancer.is_busy:
            cause = self.refusals[self.refused_by]
            why = f"could take the call in time: {cause.args[0]}"
        elif seconds_left > 0:
            why = f"would become free in time: it is overloaded; give it a larger size=, or the call {more_time}"
        else:
            why = f"became free in time; give it a larger size=, or the call {more_time}"
        error = CallTimeout(
            f"none of the pool's {len(balancer.actors)} actors {why}",
            certainty=NOT_SENT,
            actor=display(POOL, self._pool._key),
            method=self.message.name,
            node=host.node_id,
        )
        error.__cause__ = cause
        return early(error, seconds_left)


def _is_about(actor: ActorRef, error: CallError) -> bool:
    """Return whether an error is that of the call to `actor`, and not of a call that its handler has made."""
    return error.actor == display(actor._type_name, actor._key)
