"""`DeviceWorkers`: the devices of a node's tasks, and the worker process on each.

Such a worker belongs to its hold, and not to the pool's idle ones. It serves one function, for the submitters that have
the same code.
"""

import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, cast

from ringcast._device_needs import DeviceNeed

from ....actors.naming import MAIN_MODULES
from ...devices.holds import DeviceHold, DeviceWish
from ..scheduling.slots import holder_name

if TYPE_CHECKING:
    from ...devices.node_devices import NodeDevices
    from ...workers.application.importer import Modules
    from ...workers.execution import PooledWorker, Program, Scope, Worker
    from ...workers.pool import WorkerPool
    from ..scheduling.slots import SlotTicket


class _TaskScope(NamedTuple):
    """What the tasks of one function must have in common to share a process. Others may join `submitter`."""

    submitter: str
    group: str
    slots: int


def _is_same_function(name: str, one: Program | None, other: Program | None) -> bool:
    """Return whether a ``module:function`` is the same in two programs, and one process can serve both."""
    ours: Modules = {} if one is None else one.modules
    theirs: Modules = {} if other is None else other.modules
    if ours and other is None:
        return False  # The other submitter has left, so the code in its process is no longer known.
    if any(ours[module][0] != theirs[module][0] for module in ours.keys() & theirs.keys()):  # their digests
        return False
    # The functions of scripts and notebooks are sent by value, so equal names say nothing about them.
    module = name.partition(":")[0]
    return module not in MAIN_MODULES and (module in sys.modules or (module in ours and module in theirs))


class DeviceWorkers:
    """The holds that one node's tickets have taken."""

    def __init__(self, devices: NodeDevices, pool: WorkerPool, program_of: Callable[[str], Program | None]) -> None:
        self._devices = devices
        self._pool = pool
        self._program_of = program_of
        self._holds: dict[SlotTicket, DeviceHold] = {}
        self._disbanded: set[SlotTicket] = set()
        """The tickets whose workers nobody will need again."""

    def wish_for(self, submitter: str, function: str, group: str, need_text: str, slots: int) -> DeviceWish:
        """Return the wish of the tasks in an offer. `group` names their executor, if that has workers of its own.

        If another submitter has the same function here, they join its wish, and so find its model loaded.
        """
        own = DeviceWish(holder_name(function), DeviceNeed.parse(need_text), _TaskScope(submitter, group, slots))
        known = self._devices.known_wishes()
        if group or own in known:
            return own
        for wish in known:
            if isinstance(wish.scope, _TaskScope):
                other = wish.scope.submitter
                is_alike = wish == own._replace(scope=_TaskScope(other, group, slots))
                if is_alike and _is_same_function(function, self._program_of(submitter), self._program_of(other)):
                    return wish
        return own

    def take(self, ticket: SlotTicket) -> DeviceHold | None:
        """Give a new ticket the device that its offer needs, if any. `Slots` has checked that it is ready."""
        if ticket.offer.device is not None:
            self._holds[ticket] = self._devices.take(ticket.offer.device)
        return self._holds.get(ticket)

    def lacks_device(self, ticket: SlotTicket) -> bool:
        """Return whether a ticket needs a device, and has lost it because its chunk came too late."""
        return ticket.offer.device is not None and ticket not in self._holds

    def put_back(self, ticket: SlotTicket) -> None:
        """End a ticket's use of its device, if it has one."""
        if ticket in self._disbanded:
            self._disbanded.remove(ticket)
            self._devices.end(self._holds.pop(ticket))
        elif ticket in self._holds:
            self._devices.put_back(self._holds.pop(ticket))

    def put_back_expired(self) -> None:
        """Free the devices that were kept for requests which their submitters have not answered in time."""
        for ticket in [ticket for ticket in self._holds if not ticket.is_reserved]:
            self.put_back(ticket)

    def stop(self) -> None:
        """Put all devices back."""
        for ticket in list(self._holds):
            self.put_back(ticket)

    async def acquire(self, ticket: SlotTicket, scope: Scope) -> PooledWorker:
        """Return the worker on a ticket's device, or raise `OSError`. It must be given to `release`."""
        hold = self._holds[ticket]
        slots = cast("_TaskScope", hold.wish.scope).slots
        try:
            return await self._pool.acquire_on(hold, partial(self._devices.attach, hold), slots, scope)
        except BaseException:
            self._devices.end(hold)
            raise

    def release(self, ticket: SlotTicket, worker: Worker, *, is_usable: bool) -> None:
        """Take a worker back. If it cannot run another order, its hold ends with it."""
        if not self._pool.release_held(worker, is_usable=is_usable):
            self._devices.end(self._holds[ticket])

    def disband(self, submitter: str, group: str | None) -> None:
        """End the workers of a submitter, each after its running call. With `group`, end only that group's."""

        def is_meant(hold: DeviceHold) -> bool:
            scope = hold.wish.scope
            return isinstance(scope, _TaskScope) and scope.submitter == submitter and group in (None, scope.group)

        self._disbanded.update(ticket for ticket, hold in self._holds.items() if is_meant(hold))
        for hold in filter(is_meant, self._devices.idle_holds()):
            self._devices.end(hold)
