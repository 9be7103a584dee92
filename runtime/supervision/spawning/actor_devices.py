"""`ActorDevices`: gives the spawned actors of one node their devices.

The leader of an actor's row first *reserves* a device on some node, which keeps it for a few seconds. The actor takes
it when its cell is created, and has it until that cell, its clean-up and its processes are gone.
"""

import asyncio
from typing import TYPE_CHECKING

from ringcast._device_needs import DeviceNeed
from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, CodecError, NodeStopped, Unreachable

from ....actors.placement import rules_of
from ....actors.ref import SPAWNED, display
from ...devices.holds import DeviceHold, DeviceWish
from ...registry.specs import may_need_device, placement_in
from ...transport import rpc
from ..spawn_state import require_spawn_state

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ...registry.rows import RegistryRow
    from ...routing.node_calls import NodeCalls

RESERVATION_SECONDS = 3.0
"""How long a reservation or a place in line lasts. The leader repeats its request once a second."""

CLEANUP_POLL_SECONDS = 0.05
"""How often a fenced actor is checked for having stopped."""


class ActorDevices:
    """The side of one node that holds devices for actors."""

    def __init__(self, host: Host, node_calls: NodeCalls) -> None:
        self._host = host
        self._devices = host.devices
        node_calls.serve(rpc.RESERVE_DEVICE, self._on_reserve)
        node_calls.serve(rpc.HAS_DEVICE_ROOM, self._on_has_room)

    def need_of_row(self, row: RegistryRow) -> DeviceNeed | None:
        """Return what the actor of a row needs."""
        return self.need_of(self._host.classes.named(row.type_name), row.spec)

    def need_of(self, actor_class: HostedClass, spec: bytes) -> DeviceNeed | None:
        """Return what an actor needs. Its class may have got a `Device` since the spec was made."""
        of_class = rules_of(actor_class.actor.options.placement).device if actor_class.is_here else None
        try:
            return rules_of(placement_in(self._host.codec, spec)).device or of_class
        except CodecError:
            return of_class  # Only a `Near` can be unreadable.

    def wish_for(self, actor_class: HostedClass, row: RegistryRow) -> DeviceWish | None:
        """Return the wish under which the actor of a row can take its device now, or None if it needs none.

        Raises:
            NodeStopped: If its device is not ready. The leader then chooses again, and does not fail the spawn.
            Unreachable: The same for an actor that can run only here, because it cannot wait.
        """
        if not self._devices.sizes and not may_need_device(row.spec):
            return None  # This saves decoding the spec in the usual case.
        need = self.need_of(actor_class, row.spec)
        if need is None:
            return None
        wish = _wish(row.type_name, row.path, row.claim, need)
        if self._devices.ask(wish, RESERVATION_SECONDS):
            return wish
        why = f"{wish.who} needs {need}: {self._devices.why_not_ready(need)}"
        if row.is_local:
            raise Unreachable(why, certainty=NOT_SENT, actor=wish.who, node=self._host.node_id)
        raise NodeStopped(why, certainty=NOT_SENT)

    def is_outdated(self, cell: Cell) -> bool:
        """Return whether an actor's spec now asks for another device than the actor has."""
        state = require_spawn_state(cell)
        held = None if state.device is None else state.device.wish.need
        if not self._devices.sizes and not may_need_device(state.spec):
            return False
        return self.need_of(cell.actor_class, state.spec) != held

    def cell_removed(self, cell: Cell) -> None:
        """Give up the device of a spawned actor that has left this node."""
        hold = require_spawn_state(cell).device
        if hold is None:
            return
        if cell.life.is_fenced:
            self._host.background(self._end_after_cleanup(cell, hold))
        else:
            self._devices.end(hold)

    async def _end_after_cleanup(self, cell: Cell, hold: DeviceHold) -> None:
        """Wait for a fenced actor, whose `on_stop` runs only after its cell was removed."""
        while monotonic() < self._host.fenced_actors.earliest_start(cell):  # noqa: ASYNC110
            await asyncio.sleep(CLEANUP_POLL_SECONDS)
        self._devices.end(hold)

    async def _on_has_room(self, who: str, need_text: str) -> bool:
        """Serve `rpc.HAS_DEVICE_ROOM`: return whether the actors here leave room for a task or a job."""
        return self._devices.has_room_beside_actors(who, DeviceNeed.parse(need_text))

    async def _on_reserve(self, type_name: str, path: str, claim: str, need_text: str, may_wait: bool) -> str | None:
        """Serve `rpc.RESERVE_DEVICE`: return None if a device is kept for an actor, and otherwise why there is none.

        If the actor `may_wait`, it gets a place in line, and tasks and jobs make way for it.
        """
        devices = self._devices
        wish = _wish(type_name, path, claim, DeviceNeed.parse(need_text))
        if devices.is_in_use(wish):
            return None  # It has just arrived, or is still stopping after a fence, and must not get a second device.
        may_ask = may_wait or devices.is_wanted(wish) or devices.has_room_now(wish.need)
        if may_ask and devices.ask(wish, RESERVATION_SECONDS):
            return None
        return devices.why_not_ready(wish.need)


def _wish(type_name: str, path: str, claim: str, need: DeviceNeed) -> DeviceWish:
    """Return an actor's wish. `claim` identifies its spawn, which tells it from an earlier actor of its name."""
    return DeviceWish(display(type_name, (SPAWNED, path)), need, (type_name, path, claim), is_lasting=True)
