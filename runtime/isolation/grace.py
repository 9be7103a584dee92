"""`Grace`: the time that a revoked object has to finish, in a cluster that allows two copies of an actor.

    finishing ──the call has ended──▶ idle ──`on_stop` is next──▶ cleaning up

The running call and the actor's turn have `CALL_SECONDS` from the revocation. After that, the call's process is killed,
and the turn is cancelled. `on_stop` waits for the call, and shares a further `CLEANUP_SECONDS` with ``__exit__``.
"""

import asyncio
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..workers.dedicated.process import DedicatedProcess

CALL_SECONDS = 5.0
CLEANUP_SECONDS = 5.0


class Grace:
    """The time limits of one revoked object.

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
