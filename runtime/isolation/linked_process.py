"""`LinkedProcess`: the life of a process that belongs to an activation, for an isolated object or an isolated actor.

    starting ──▶ open ──▶ closed, by `aclose` or the end of the activation
                   └────▶ lost, if the process dies or is killed

Only the end of an *open* process fails the actor. While it starts, the code that waits for it raises instead.

A revocation fails the actor, and refuses all calls that have not begun, except those of its clean-up. It kills a
running call, unless the process has a `Grace`.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from ringcast.errors import NOT_SENT, CallError, CallTimeout, Unreachable, WorkerLost

from ..activation.tasks.supervised_tasks import fail_after_turn
from ..workers.dedicated.links import ProcessLinks, RunningCall
from ..workers.dedicated.process import DedicatedProcess
from ..workers.dedicated.requests import PackedCall
from ..workers.packing.variables import pickling

if TYPE_CHECKING:
    from ..activation.cell import Cell

CLOSE_SECONDS = 5.0
"""How long a closing object has for its remaining calls and its ``__exit__``, before its process is killed."""

REPLY_SECONDS = 0.01
"""How long a call that is overdue is still waited for. If the loop was blocked, its reply may only be unread."""

REPLY_ITERATIONS = 8
"""It also gets so many iterations of the loop, however long they are. The reply of a cancelled call needs several."""

CALL_SECONDS = 5.0
CLEANUP_SECONDS = 5.0


class Grace:
    """The time that a revoked object has to finish, in a cluster that allows two copies of an actor.

        finishing ──the call has ended──▶ idle ──`on_stop` is next──▶ cleaning up

    The running call and the actor's turn have `CALL_SECONDS` from the revocation. After that, the call's process is
    killed, and the turn is cancelled. `on_stop` waits for the call, and shares a further `CLEANUP_SECONDS` with
    ``__exit__``.

    Attributes:
        last_call: Completes when the call that was running at the revocation has ended, in whatever way.
        is_cleaning_up: Whether the actor has reached its `on_stop`, and so may call the object again.
    """

    def __init__(self, process: DedicatedProcess, cell: Cell) -> None:
        """Start the clock. The owner reports the end of the running call, at once if there is none."""
        host = cell.host
        self.last_call: asyncio.Future[None] = host.loop.create_future()
        self.is_cleaning_up = cell.life.is_deactivating
        self._process = process
        self._cell = cell
        self._first_turn = cell.first_turn
        host.loop.call_later(CALL_SECONDS, self._on_call_overdue)
        process.kill_after(CALL_SECONDS + CLEANUP_SECONDS)  # even if the actor never reaches its `on_stop`
        process.gone.add_done_callback(lambda _: self.call_ended())
        host.fenced_actors.wait_for_process(cell, process.gone)

    def call_ended(self) -> None:
        """Record that no call is running."""
        if not self.last_call.done():
            self.last_call.set_result(None)

    def begin_cleanup(self) -> None:
        """Record that `on_stop` is next."""
        self.is_cleaning_up = True
        self._process.kill_after(CLEANUP_SECONDS)

    def _on_call_overdue(self) -> None:
        if not self.last_call.done():
            self._process.kill()

        # A handler that waits for something else would keep `on_stop` and ``__exit__`` from running in time.
        cell = self._cell
        is_same_activation = cell.actor is not None and cell.first_turn == self._first_turn
        if is_same_activation and not cell.life.is_serving and (cell.current is not None or cell.side):
            cell.host.cancel_overdue_turns(cell)


class LinkedProcess(ABC):
    """The `ProcessLink` and `ProcessPort` of a process that runs one call at a time. A subclass makes the calls."""

    def __init__(self, name: str, process: DedicatedProcess, cell: Cell, links: ProcessLinks, owner: str) -> None:
        """Link a new process to an activation. Errors call it the process of `owner`."""
        self.name = name
        self.process = process
        self.running: RunningCall | None = None
        self._cell = cell
        self._host = cell.host
        self._links = links
        self._owner = owner
        self._exit_name = f"{name}.__exit__"
        self._close_seconds = CLOSE_SECONDS
        self._state: Literal["starting", "open", "closed", "lost"] = "starting"
        self._lock = asyncio.Lock()
        """Held from a request until its reply."""
        self._timer: asyncio.TimerHandle | None = None
        """Enforces the time limit of the running call."""
        self._cause: Callable[[], CallError] | None = None
        """If the node has ended the process, makes the error that says why."""
        self._grace: Grace | None = None
        links.add(self, cell)
        process.gone.add_done_callback(self._on_gone)

    # ---- calls -----------------------------------------------------------------------------------

    @property
    def _is_usable(self) -> bool:
        # After a revocation, only `on_stop` may still use the object.
        is_allowed = self._cause is None or self._is_cleaning_up
        return self._state == "open" and not self.process.is_ending and is_allowed

    @property
    def _is_cleaning_up(self) -> bool:
        return self._cell.life.is_deactivating and (self._grace is None or self._grace.is_cleaning_up)

    def _pack_call(
        self, function: object, args: tuple[Any, ...], kwargs: dict[str, Any], *, loads_kept: bool
    ) -> PackedCall:
        variables = self.process.carried.variables
        if not variables:
            return self.process.pack(function, args, kwargs, loads_kept=loads_kept)
        with pickling(variables):  # A script's code is sent with the variables that it names.
            return self.process.pack(function, args, kwargs, loads_kept=loads_kept)

    def _call_ended(self) -> None:
        self.running = None
        self._cancel_timer()
        if self._grace is not None:
            self._grace.call_ended()

    # ---- time limits -----------------------------------------------------------------------------

    def _limit_call(self, option: str, seconds: float) -> None:
        deadline = self.process.clock() + seconds
        self._timer = self._host.loop.call_later(seconds, self._check_deadline, deadline, option, seconds)

    def _check_deadline(self, deadline: float, option: str, seconds: float) -> None:
        seconds_left = deadline - self.process.clock()
        if seconds_left > REPLY_SECONDS:  # the process was suspended, which is not the call's fault
            self._timer = self._host.loop.call_later(seconds_left, self._check_deadline, deadline, option, seconds)
        else:
            self._wait_for_unread_reply(REPLY_ITERATIONS, option, seconds)

    def _wait_for_unread_reply(self, iterations: int, option: str, seconds: float) -> None:
        if iterations:
            pause = REPLY_SECONDS / REPLY_ITERATIONS
            self._timer = self._host.loop.call_later(
                pause, self._wait_for_unread_reply, iterations - 1, option, seconds
            )
        else:
            self._time_out(option, seconds)

    def _time_out(self, option: str, seconds: float) -> None:
        assert self.running is not None
        name = self.running.name
        actor = self._cell.name
        what = f"{name} ran for longer than {option}={seconds:g} s, so {self._description} was killed"
        self._cause = partial(CallTimeout, what, actor=actor, method=name, node=self._host.node_id)
        self.process.kill()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # ---- the end ---------------------------------------------------------------------------------

    @abstractmethod
    def _exit(self) -> Coroutine[Any, Any, None]:
        """Return the coroutine that has the process clean up, in a call named `_exit_name`, and then retires it."""

    def end(self) -> asyncio.Future[None]:
        """Close the process, and return the future of its process's end."""
        if self.process.gone.done():
            self._on_gone()  # its callback may not have run yet
        elif self._state == "starting":
            self.process.kill()
        elif self._state == "open":
            self._state = "closed"
            if self._grace is None:  # otherwise that has the time limits
                self.process.kill_after(self._close_seconds)
            self._host.background(self._exit())
        return self.process.gone

    def last_call(self) -> asyncio.Future[None] | None:
        return None if self._grace is None else self._grace.last_call

    def begin_cleanup(self) -> None:
        if self._grace is not None:
            self._grace.begin_cleanup()

    def revoke(self, why: str) -> None:
        """Kill a running call, and fail the actor. An idle object has a few seconds for `on_stop` and its exit."""
        if self._cause is not None:
            return
        self._cause = self._revocation(why)
        # An idle object lives on for a while, but must not speak for an actor that another node may have taken over.
        what = f"{self._description} can no longer call through own_node(): {why}"
        refusal = partial(Unreachable, what, certainty=NOT_SENT, actor=self._cell.name, node=self._host.node_id)
        self.process.worker.calls.refuse(refusal)
        is_exiting = self.running is not None and self.running.name == self._exit_name
        if self.running is None or is_exiting:
            self.process.kill_after(CLOSE_SECONDS)
        else:
            self.process.kill()
        self._fail_actor()

    def revoke_gracefully(self, why: str) -> None:
        """Fail the actor, but let a running call finish before `on_stop` and the object's exit."""
        if self._cause is not None:
            return
        self._cause = self._revocation(why)
        self._grace = Grace(self.process, self._cell)
        if self.running is None:
            self._grace.call_ended()
        self._fail_actor()

    def _revocation(self, why: str) -> Callable[[], CallError]:
        what = f"{self._description} was stopped: {why}"
        return partial(WorkerLost, what, actor=self._cell.name, node=self._host.node_id)

    def _on_gone(self, _: object = None) -> None:
        self._cancel_timer()
        self._links.remove(self)
        self._fail_actor()
        if self._state == "open":
            self._state = "lost"

    def _fail_actor(self, error: BaseException | None = None) -> None:
        """Fail the actor with an error, by default with the reason why its process ends."""
        cell = self._cell
        if self._state == "open" and cell.is_registered and cell.life.is_serving and self._host.ended is None:
            error = error or self._error()
            self._host.log.error("actor failed", actor=cell.name, isolated=self.name, exc_info=error)
            fail_after_turn(cell, error)

    # ---- errors ----------------------------------------------------------------------------------

    @property
    def _description(self) -> str:
        return f"the process of {self._owner}"

    def _error(self) -> CallError:
        """Return the error that says why the process has ended."""
        if self._cause is not None:
            return self._cause()
        method = None if self.running is None else self.running.name
        if self._state == "closed" and self.process.is_killed:
            what = (
                f"{self._description} was killed, because it had not finished {self._close_seconds:g} s after its "
                "closing; let its calls end first, or make its clean-up faster"
            )
            return WorkerLost(what, actor=self._cell.name, method=method, node=self._host.node_id)
        return self.process.loss(self._owner, self._cell.name, method)

    def _refusal(self, name: str) -> WorkerLost:
        """Return the error for a call that has not begun, and never will."""
        was_killed = self.process.is_killed and self.process.gone.done()
        has_failed = self._cause is not None or self._state == "lost" or was_killed
        why = self._error().args[0] if has_failed else f"{self._description} was closed"
        what = f"{name} was not called: {why}"
        return WorkerLost(what, certainty=NOT_SENT, actor=self._cell.name, method=name, node=self._host.node_id)
