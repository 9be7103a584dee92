"""What the parts of a node need that has nothing to do with activations.

That is its event loop, log, codec, view and dead letters, its background tasks, and a scheduler for long jobs. A client
has no more than this. A node's `Host` adds the activations.
"""

import asyncio
import contextlib
import contextvars
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from ringcast._timing.cancellation import wait_for_cancelled
from ringcast.errors import NOT_SENT, NodeStopped
from ringcast.logger import get_logger

from ...discovery.transport.sockets import UNREAD_SECONDS
from ..codec.tensors import note_release_before
from ..flow.scheduler import Scheduler
from ..flow.slices import SlicedWork, run_slice
from ..logs.recent import RecentLog

if TYPE_CHECKING:
    from ...discovery.member import Member, View
    from ..codec.codec import Codec
    from ..flow.dead_letters import DeadLetters
    from .interfaces import Instrument
    from .messages.envelope import Envelope
    from .placement.hosted_classes import HostedClasses
    from .tracer import TracerPort


class HostServices:
    """The services of one node or client."""

    def __init__(
        self,
        node_id: str,
        classes: HostedClasses,
        codec: Codec,
        dead: DeadLetters,
        *,
        tracer: TracerPort | None = None,
        busy_seconds: float = UNREAD_SECONDS,
    ) -> None:
        self.node_id = node_id
        self.loop: asyncio.AbstractEventLoop
        """Set when the node starts."""
        self.log = get_logger("ringcast").bind(node=node_id)
        self.recent_log = RecentLog()
        """The lines for ``ringcast logs``."""
        self.codec = codec
        self.dead = dead
        """Records the told messages that were not handled."""
        self.classes = classes
        """The actor classes, with the view and the owners of their actors."""
        self.view_number = 0
        self.busy_seconds = busy_seconds
        """Seconds that a peer's event loop may be blocked; more than `NodeConfig.stuck_after`."""
        self.instrument: Instrument | None = None
        """Set only while the node's timings are being sampled."""
        self.tracer = tracer
        self.is_leaving = False
        """Whether the node is leaving its cluster; it then starts actors only for incoming calls."""
        self.calls_of_busy_workers = 0
        """The number of open calls through `own_node` by worker processes whose work the node waits for."""
        self.has_unfinished_tasks: Callable[[], bool] = lambda: False
        """Returns whether a task runs on or for this node. Those that begin during the drain do not count."""
        self.ended: str | None = None
        """The reason why the node has ended; None until then."""
        self.on_failure: Callable[[BaseException], None] | None = None
        """Stops the node after an internal error in a job of `run_in_slices`."""
        self._scheduler = Scheduler(self.background, self._on_job_failed)
        self._view_changed = asyncio.Event()
        self._background: dict[asyncio.Task[None], None] = {}

    def timeout_for_peer(self, peer: str) -> float:
        """Return the seconds that a peer may stall mid-message; 0 unless it is a member or this client's gateway."""
        is_trusted = self.view is None or peer in self.members  # a client has no view
        return self.busy_seconds if is_trusted else 0.0

    def refuse(self, envelope: Envelope, key: Any, error: BaseException) -> None:
        """Fail a message that will reach no mailbox: an ask with `error`, and a tell as a dead letter."""
        if envelope.reply_to is None:
            self.dead.record(envelope.message, key, error)
        else:
            envelope.reply_to.fail(envelope.number, error)

    # ---- views -----------------------------------------------------------------------------------

    @property
    def view(self) -> View | None:
        """The installed view. None before the first one, and always on a client."""
        return self.classes.view

    @property
    def members(self) -> Mapping[str, Member]:
        """The members of the installed view, by id."""
        return self.classes.members

    def other_members(self) -> list[Member]:
        """Return the members of the installed view, except this node."""
        return [member for member in self.members.values() if member.id != self.node_id]

    def view_installed(self) -> None:
        """Wake the present callers of `wait_for_view`. Later ones wait for the next view."""
        changed = self._view_changed
        self._view_changed = asyncio.Event()
        changed.set()

    async def wait_for_view(self, seconds: float) -> None:
        """Wait for the next view, for at most `seconds`.

        Raises:
            NodeStopped: If the node has ended. This terminates retry loops.
        """
        if self.ended is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._view_changed.wait()
        if self.ended is not None:
            raise NodeStopped(self.ended, certainty=NOT_SENT, node=self.node_id)

    # ---- background tasks and jobs ---------------------------------------------------------------

    def background(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task that is cancelled when the node stops. Its context is empty, so it belongs to no actor."""
        task = self.loop.create_task(work, context=contextvars.Context())
        self._background[task] = None
        task.add_done_callback(self._on_background_done)
        return task

    def _on_background_done(self, task: asyncio.Task[None]) -> None:
        """Forget a background task. After the node's end, report its exception here, unless that is `NodeStopped`.

        While the node runs, an exception is left to whoever awaits the task, or else to asyncio.
        """
        self._background.pop(task, None)
        if task.cancelled():
            # Until it is asked for its result, the task keeps its traceback, which usually leads back to the task.
            with contextlib.suppress(asyncio.CancelledError):
                task.result()
            return
        if self.ended is None:
            return
        error = task.exception()
        if error is not None and not isinstance(error, NodeStopped):
            self.loop.call_exception_handler({"message": "a task of a node failed", "exception": error, "task": task})

    def run_in_slices(self, job: SlicedWork) -> None:
        """Run a job without blocking the event loop. A node that has ended runs only its first slice."""
        if self.ended is None:
            self._scheduler.run(job)
        else:
            run_slice(job)

    def work_queue(self) -> Scheduler:
        """Return a new scheduler for jobs that must run in order, and whose errors do not stop the node."""
        return Scheduler(self.background, self._report_job_error, in_order=True)

    def _on_job_failed(self, error: Exception) -> None:
        if self.on_failure is None:
            self._report_job_error(error)
        else:
            self.on_failure(error)

    def _report_job_error(self, error: Exception) -> None:
        self.loop.call_exception_handler({"message": "a job of a node failed", "exception": error})

    # ---- the end ---------------------------------------------------------------------------------

    def end(self, why: str) -> None:
        """Mark the node as ended, which makes `wait_for_view` raise from now on."""
        self.ended = why
        note_release_before(self, False)  # Until 0.14. Later nodes of this process may be in other clusters.
        self._view_changed.set()

    async def stop_background(self, max_wait: float = 0.0) -> None:
        """Cancel and await the background tasks and those of `_close_tasks`, except the running task.

        Those that still run after `max_wait` seconds are cancelled again.
        """
        await asyncio.sleep(0)  # a new task must start before it is cancelled: it may own a socket to close
        others = self._close_tasks()
        tasks = [task for task in (*self._background, *others) if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        await wait_for_cancelled(tasks, max_wait)

    def _close_tasks(self) -> Iterable[asyncio.Task[Any]]:
        """Stop a subclass from starting tasks of its own, and return those that are running."""
        return ()
