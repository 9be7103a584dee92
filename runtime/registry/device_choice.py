"""Finds a node with a free device for a spawned actor. Each machine counts its own devices, so the nodes are asked."""

from typing import TYPE_CHECKING

from ringcast._device_needs import DeviceNeed
from ringcast.errors import NOT_SENT, CallError, Unreachable

from ...actors.ref import display
from ...discovery.partitions.ring import key_hash
from ..transport import rpc

if TYPE_CHECKING:
    from ..activation.placement.hosted_classes import HostedClasses
    from ..routing.node_calls import NodeCalls
    from .rows import RegistryRow

RESERVE_TIMEOUT = 1.0
"""Seconds in which a node must say whether it has a free device."""


async def reserve_device(
    node_calls: NodeCalls, node: str, row: RegistryRow, need: DeviceNeed, *, may_wait: bool
) -> str | None:
    """Have a node keep a device for an actor briefly. Return None, or why it has none, or raise `CallError`."""
    request = rpc.RESERVE_DEVICE(row.type_name, row.path, row.claim, need.text, may_wait)
    return await node_calls.call(node, request, seconds=RESERVE_TIMEOUT)


async def node_with_device(
    classes: HostedClasses, node_calls: NodeCalls, row: RegistryRow, need: DeviceNeed, nodes: list[str]
) -> str:
    """Return one of some suitable nodes, which has reserved a device for an actor.

    If none has a free one, the actor gets in line on all of them, and so gets the first that a task or a job leaves.

    Raises:
        Unreachable: If the choice must be repeated in a moment. It says who has the devices.
    """
    with_newest_code = classes.fittest(classes.named(row.type_name), tuple(nodes)) if nodes else ()

    def rank(node: str) -> tuple[bool, int, int]:
        # Large devices stay free for large needs.
        smallest = min(need.sizes_in(classes.members[node].placement_labels))
        return node not in with_newest_code, smallest, key_hash(node, row.id)

    answering = sorted(nodes, key=rank)
    reasons: dict[str, str] = {}
    for may_wait in (False, True):
        for node in list(answering):
            try:
                reason = await reserve_device(node_calls, node, row, need, may_wait=may_wait)
            except CallError:
                reason = f"node {node} does not answer"
                answering.remove(node)
            if reason is None:
                return node
            reasons[node] = reason

    why = "; ".join(reasons.values()) or "no member that hosts its class and has its labels has such a device"
    raise Unreachable(
        f"it needs {need}: {why}", certainty=NOT_SENT, actor=display(*row.actor), node="one with a free device"
    )
