"""Adoptions: pins by which a leaving node starts an actor that has no owner on the ring any more.

A leaving node *adopts* an inactive actor whose class no other member hosts, if its running jobs or tasks call it.

    PINNED ─▶ MAY_START ─▶ ACTIVE ─▶ ENDED ─▶ WITHDRAWN

The first phase also leads straight to `WITHDRAWN`, as does any phase if the node is declared lost.

A *pin* tells all members that an actor's key belongs to one node, whatever the ring says. Once they all know it, none
starts an activation of that key. The adoption then lets one activation start here, and releases the pin at its end.

References:
    docs/internals/agreement.md, "Hand-off".
"""

import asyncio
import enum
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ..placement.ownership import PINNED

if TYPE_CHECKING:
    from ....discovery.partitions.pins import Key
    from ..cell import Cell
    from ..host import Host
    from ..placement.hosted_classes import HostedClass


class AdoptionPhase(enum.Enum):
    """How far an adopted actor has come."""

    PINNED = "pinned"
    """Not all members know the pin yet. The actor's messages wait here."""
    MAY_START = "may start"
    ACTIVE = "active"
    """The actor has an activation here."""
    ENDED = "ended"
    """The activation on this node has ended. The key is still pinned, and no other activation starts."""
    WITHDRAWN = "withdrawn"
    """The pin is being released, so that the ring decides about the key again."""


class _Adoption:
    """One adopted actor. `has_ended` is set when its activation has ended, or this node is declared lost."""

    def __init__(self, key: Key) -> None:
        self.key = key
        self.phase = AdoptionPhase.PINNED
        self.has_ended = asyncio.Event()

    def end(self, phase: AdoptionPhase) -> None:
        self.phase = phase
        self.has_ended.set()


class Adoptions:
    """The keys that one leaving node has adopted, for as long as it is their holder."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._pins = host.pins
        self._adoptions: dict[Key, _Adoption] = {}

    def __contains__(self, key: Key) -> bool:
        """Return whether a key has an adoption."""
        return key in self._adoptions

    def adopt(self, actor_class: HostedClass, actor_key: Any) -> bool:
        """Pin a key without an owner, so that its actor starts here for this leaving node's work. Return whether so."""
        host = self._host
        if not (host.is_leaving and self._pins.may_pin and actor_class.is_here and actor_class.traits.may_linger):
            return False
        key = (actor_class.name, actor_key)
        share = host.ownership.shares.get(actor_class.group or "")
        if share is None or self._pins.latest_holder(key) is not None or actor_key in actor_class.cells:
            return False
        if not host.serves_feeds:  # The drain is about to end.
            return False
        if not (host.lingering.may_be_called_by_work(actor_class) and self._is_only_host(actor_class)):
            return False

        adoption = self._adoptions[key] = _Adoption(key)
        self._pins.pin_absent(key, share)
        host.background(self._see_adoption_through(adoption, actor_class))
        return True

    async def _see_adoption_through(self, adoption: _Adoption, actor_class: HostedClass) -> None:
        self._pins.announce([adoption.key])
        await self._pins.wait_until_announced()
        # A host that has joined meanwhile may have started the actor before it heard of the pin.
        if adoption.phase is AdoptionPhase.PINNED and self._is_only_host(actor_class):
            adoption.phase = AdoptionPhase.MAY_START
            self._host.run_in_slices(self._pins.place_waiting_cells([adoption.key]))
            await adoption.has_ended.wait()
        if adoption.phase is not AdoptionPhase.WITHDRAWN:
            adoption.phase = AdoptionPhase.WITHDRAWN
            self._pins.release_after_output(adoption.key)

    def _is_only_host(self, actor_class: HostedClass) -> bool:
        """Return whether no other member can have an activation of a class, not even one that is leaving too."""
        classes = self._host.classes
        assert classes.view is not None, "a node that may pin has a view"
        all_staying = tuple(replace(member, leaving=False) for member in classes.view.members)
        hosts = classes.groups.possible_hosts(replace(classes.view, members=all_staying))
        return hosts.get(actor_class.group or "") == (self._host.node_id,)

    def admits(self, cell: Cell) -> bool:
        """Return whether a cell may start although its key is pinned, which uses up its adoption."""
        key = (cell.actor_class.name, cell.key)
        adoption = self._adoptions.get(key)
        if adoption is None or adoption.phase is not AdoptionPhase.MAY_START:
            return False
        if not self._pins.may_pin:
            return False
        adoption.phase = AdoptionPhase.ACTIVE
        self._host.lingering.add_adopted(cell)
        cell.partition = PINNED  # It is in no partition's count, because the pin protects it.
        return True

    def may_be_active_elsewhere(self, key: Key) -> bool:
        """Return whether an adoption makes this node a key's owner while another may have its activation.

        This node must not claim the actor's stored row then, because that would make the other's writes fail.
        """
        adoption = self._adoptions.get(key)
        return adoption is not None and adoption.phase in (AdoptionPhase.PINNED, AdoptionPhase.WITHDRAWN)

    def end(self, key: Key) -> None:
        """Have a key released, because its adopted actor's activation has ended."""
        self._adoptions[key].end(AdoptionPhase.ENDED)

    def forget(self, key: Key) -> None:
        """Drop a key's adoption, if it has one, because this node no longer holds the key."""
        self._adoptions.pop(key, None)

    def fenced(self) -> None:
        """End all adoptions, because this node was declared lost."""
        for adoption in self._adoptions.values():
            adoption.end(AdoptionPhase.WITHDRAWN)
        self._adoptions.clear()
