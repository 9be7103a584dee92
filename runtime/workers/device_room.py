"""Asks other members whether a task or a job that waited there would ever get a device."""

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING

from ringcast._device_needs import DeviceNeed
from ringcast.errors import CallError

from ..transport import rpc

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..routing.node_calls import NodeCalls

ROOM_INTERVAL = 1.0
"""Seconds in which a member must answer, and between two questions for one waiting retry."""


async def nodes_without_room(
    host: Host, calls: NodeCalls, nodes: Sequence[str], who: str, need: DeviceNeed
) -> frozenset[str]:
    """Return those of some nodes whose suitable devices are all held by actors, or rest for the function `who`."""

    async def has_room(node: str) -> bool:
        if node not in host.members:
            return False
        try:
            return await calls.call(node, rpc.HAS_DEVICE_ROOM(who, need.text), seconds=ROOM_INTERVAL)
        except CallError:
            return True  # It is only slow, or will soon be no member.

    answers = await asyncio.gather(*map(has_room, nodes))
    return frozenset(node for node, answer in zip(nodes, answers, strict=True) if not answer)
