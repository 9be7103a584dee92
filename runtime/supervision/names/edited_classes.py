"""Lets the spawn of a notebook's edited class replace the actor of its earlier definition.

The name of a class that is sent by value contains the digest of its code, so each edit makes another class. The old
actor would keep its name and its device, although the cell has overwritten the class and the ref that could stop it.
As with arguments, it stays while another running process asks for it.
"""

import contextlib
from typing import TYPE_CHECKING

from ringcast.errors import CallError
from ringcast.interpreter.code_objects import have_same_methods

from ....actors.ref import POOL, SPAWNED
from ...registry.claim_ids import is_claim_of
from ...registry.taken_names import TakenName, name_in

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClasses
    from ...registry.rows import RegistryRow
    from ..supervision import Supervision


async def stop_earlier_definitions(host: Host, supervision: Supervision, row: RegistryRow) -> None:
    """Stop the root's actors and pools that have the name of `row`, and an earlier definition of its class."""
    class_name, name = _class_and_name(name_in(row))
    if "@" not in class_name:
        return
    await supervision.names.wait_for_copy()
    index = supervision.names.index
    if row.type_name == POOL:
        candidates = index.under_root(POOL)
    else:
        edits = [other for other in index.by_class if is_edit_of(host.classes, class_name, other)]
        candidates = [entry for other in edits for entry in index.under_root(other)]

    for entry in candidates:
        other_class, other_name = _class_and_name(entry)
        is_replaced = other_name == name and is_edit_of(host.classes, class_name, other_class)
        if is_replaced and await supervision.namesakes.is_alive(entry) and await _is_unwanted(host, supervision, entry):
            host.log.info("an actor stops, because its class was defined again", actor=entry.path, edited=class_name)
            await supervision.stopper.stop(
                host.classes.ref_by_name(entry.class_name, (SPAWNED, entry.path), host.node_id)
            )


def is_edit_of(classes: HostedClasses, class_name: str, other_name: str) -> bool:
    """Return whether two classes that are sent by value are different definitions in the same place."""
    place, has_digest, _ = class_name.partition("@")
    if not has_digest or class_name == other_name or not other_name.startswith(f"{place}@"):
        return False
    one = classes.named(class_name)
    other = classes.named(other_name)
    if "<locals>" in place and one.is_here and other.is_here:
        return not have_same_methods(one.actor.cls, other.actor.cls)  # a function may make a class at each call
    return True


def _class_and_name(entry: TakenName) -> tuple[str, str]:
    """Return the class and the name that the user has given to ``spawn`` or ``pool``."""
    if entry.class_name != POOL:
        return entry.class_name, entry.name
    class_name, _, name = entry.name.rpartition("#")
    return class_name, name


async def _is_unwanted(host: Host, supervision: Supervision, entry: TakenName) -> bool:
    """Return whether it is certain that no other running process has asked for an actor."""
    if any(is_claim_of(entry.claim, member.identity) for member in host.other_members()):
        return False
    with contextlib.suppress(CallError):
        return not await supervision.wishes.is_wished_elsewhere((entry.class_name, (SPAWNED, entry.path)), None, None)
    return False
