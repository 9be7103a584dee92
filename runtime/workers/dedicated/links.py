"""`ProcessLinks`: ties processes to activations, and stops them when other nodes may take those activations over.

A node that is cut off runs no turns, but keeps its activations until it rejoins. Its processes would work on beside
their replacements, so they follow the node's lease:

1. When the lease expires, they are suspended. No other node can have started a replacement before that. They are not
   killed yet, because a late renewal on a busy machine must not cost a long job or a loaded model.
2. If the lease returns, they continue.
3. If it becomes overdue, their links are revoked, because they may hold locks that their replacements need.

Where the store decides who serves, an overdue lease usually means that the store is restarting. No node serves or takes
over meanwhile, so the third step waits for longer.

While all members have ``split_brain="continue"``, two copies of an actor are allowed anyway. Isolated objects are then
not suspended, and a revocation lets their running calls finish. Jobs follow the three steps in every mode.

Rejected: killing the processes at the first step. Only killing them at the third, which lets two copies run for up to a
lease period.
"""

import asyncio
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Protocol, runtime_checkable

from ringcast.errors import NOT_SENT, NodeStopped

from ....discovery.agreement.continuing import all_continue
from ...activation.interfaces import ProcessPort
from ...activation.placement.ownership import check_not_fenced

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from .process import DedicatedProcess

POLL_SECONDS = 0.05
"""How often an expired lease is checked."""

WAKE_SECONDS = 0.25
"""How often a valid lease is checked. It also runs out while the machine sleeps, when the loop's timers stand still."""

STORE_GAP_SECONDS = 15.0
"""Where the store decides, how long processes stay suspended before their links are revoked."""


class RunningCall(NamedTuple):
    """The name of the function that a process runs, and the monotonic time at which that began."""

    name: str
    since: float


class ProcessLink(ProcessPort, Protocol):
    """An activation's use of a process: an isolated object, or a job's reservation."""

    name: str
    running: RunningCall | None

    @property
    def process(self) -> DedicatedProcess:
        """The process."""
        ...

    def revoke(self, why: str) -> None:
        """Kill running work at once, and end the process soon, whatever the activation does."""


@runtime_checkable
class GracefulLink(Protocol):
    """A link whose work may continue beside a second copy, if the cluster allows that."""

    def revoke_gracefully(self, why: str) -> None:
        """Let running work finish within a few seconds, and then end the process, whatever the activation does."""


class ProcessLinks:
    """The links of one node."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._cells: dict[ProcessLink, Cell] = {}
        self._suspended: dict[ProcessLink, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._closed_because: str | None = None

    @property
    def is_closed(self) -> bool:
        """Whether the node has finished its drain, or has stopped."""
        return self._closed_because is not None

    def check_open(self) -> None:
        """Raise `NodeStopped` if the node takes no more links."""
        if self._closed_because is not None:
            raise NodeStopped(self._closed_because, certainty=NOT_SENT, node=self._host.node_id)

    def add(self, link: ProcessLink, cell: Cell) -> None:
        """Keep the activation in `cell` from ending until the link is removed."""
        self._cells[link] = cell
        if cell.processes is None:
            cell.processes = []
        cell.processes.append(link)
        # The process's threads have no turn that the fence would stop, and a revocation may come later or spare them.
        link.process.worker.calls.prepare = partial(check_not_fenced, cell)
        if self._timer is None:
            self._check_after(self._host.lease_watch.lease_left)

    def remove(self, link: ProcessLink) -> None:
        """Remove a link, if it still exists."""
        self._resume(link)
        cell = self._cells.pop(link, None)
        if cell is not None and cell.processes is not None:
            cell.processes.remove(link)
            link.process.worker.calls.prepare = None

    def revoke_all(self, why: str) -> None:
        """Revoke every link."""
        allows_two_copies = self._allows_two_copies()
        for link in list(self._cells):
            if allows_two_copies and isinstance(link, GracefulLink):
                link.revoke_gracefully(why)
            else:
                link.revoke(why)
            self._resume(link)  # an idle object may still clean up

    async def close(self, why: str) -> None:
        """Revoke every link, refuse new ones, and wait until the processes are gone."""
        self._closed_because = why
        if self._timer is not None:
            self._timer.cancel()
        self.revoke_all(why)
        if self._cells:
            await asyncio.wait([link.end() for link in list(self._cells)])

    def _check_lease(self) -> None:
        host = self._host
        watch = host.lease_watch
        seconds_left = watch.lease_left
        # Nobody can replace the only member of a cluster, unless the store decides who serves. A node stops waiting
        # for the store when it begins to leave, which must not resume what is suspended.
        is_replaceable = len(host.members) > 1 or watch.waits_out_gaps() or bool(self._suspended)
        may_return = watch.waits_out_gaps() and watch.seconds_without_lease < STORE_GAP_SECONDS
        if seconds_left or not is_replaceable:
            for link in list(self._suspended):
                self._resume(link)
        elif watch.is_overdue and not may_return:
            self.revoke_all(f"node {host.node_id} has lost its lease")
        else:
            self._suspend_all()

        self._timer = None
        if self._cells:
            self._check_after(seconds_left or POLL_SECONDS)

    def _allows_two_copies(self) -> bool:
        """Return whether each side of a split continues. A node that has finished its drain hands its actors over."""
        view = self._host.view
        return view is not None and all_continue(view) and not self.is_closed

    def _suspend_all(self) -> None:
        allows_two_copies = self._allows_two_copies()
        for link, cell in self._cells.items():
            if allows_two_copies and isinstance(link, GracefulLink):
                self._resume(link)  # it may have been suspended under an earlier view
            # The link of a fenced activation has been revoked, and its object is cleaning up.
            elif link not in self._suspended and not cell.life.is_fenced:
                self._suspended[link] = None
                link.process.suspend()

    def _check_after(self, seconds: float) -> None:
        self._timer = self._host.loop.call_later(min(seconds, WAKE_SECONDS), self._check_lease)

    def _resume(self, link: ProcessLink) -> None:
        if link in self._suspended:
            del self._suspended[link]
            link.process.resume()
