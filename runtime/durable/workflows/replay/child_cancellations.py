"""`ChildCancellations`: passes ``cancel(children=True)`` on to the child workflows of one execution.

A step that waits for its child does that itself, before it ends. But a child goes on when its step has ended without
it: after a timeout, a lost race, or a cancellation without ``children``. So those steps are remembered.

Nothing is stored for this. The run does not end before each child has saved its cancellation, and after a crash the
replay reaches the same steps, and sends the requests again.
"""

import asyncio
from typing import TYPE_CHECKING

from ..history.format import cancellations

if TYPE_CHECKING:
    from ..actor_host import ActorHost
    from .active_step import ActiveStep
    from .run_host import RunHost


class ChildCancellations:
    """The children that one execution has left running, and its requests to cancel children.

    Attributes:
        requests: The tasks that are sending a request, each until the child's actor has saved it.
    """

    __slots__ = ("_actor", "_count", "_left_behind", "_run", "requests")

    def __init__(self, actor: ActorHost, run: RunHost) -> None:
        self._actor = actor
        self._run = run
        self._count: int | None = None
        self._left_behind: list[ActiveStep] = []
        self.requests: set[asyncio.Task[None]] = set()

    @property
    def count(self) -> int:
        """How many cancellations in the run's history are meant for its children too."""
        if self._count is None:
            self._count = sum(request.children for request in cancellations(self._run.records.values()))
        return self._count

    def history_changed(self) -> None:
        """Have `count` read the history again, because a cancellation was saved."""
        self._count = None

    def cancel(self, step: ActiveStep) -> asyncio.Task[None] | None:
        """Start to cancel a step's child, and return the task that does it. Return None if there is nothing to do.

        The task belongs to the node, so neither the end of the step nor an eviction withdraws the request.
        """
        cancelling = None if step.call is None else step.call.cancel_child(step)
        if cancelling is None:
            return None
        request = self._actor.background(cancelling)
        self.requests.add(request)
        request.add_done_callback(self.requests.discard)
        return request

    def leave_behind(self, step: ActiveStep) -> None:
        """Remember a step that has ended without a result, and whose child may therefore still be running."""
        self._left_behind.append(step)

    def cancel_left_behind(self) -> None:
        """Start to cancel the children of the remembered steps, if a cancellation is meant for children."""
        for step in self._left_behind:
            self.cancel(step)
