"""Refuses a script's or a notebook's second spawn of a name, if it has other arguments than the first.

Only a process's first spawn counts, so the old actor would answer in place of the one that the code describes.
Restarting it instead would discard its memory, perhaps at each pass of a loop. A service is not checked, because it may
use ``spawn`` to get or create an actor.
"""

from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, WrongArguments

from ....actors.ref import ActorRef, display
from ...registry.claim_ids import is_claim_of
from ..spawn_state import spawn_state_of
from ..spawning.arguments import changed_argument, differing_argument

if TYPE_CHECKING:
    from ....actors.props import Props
    from ...activation.host import Host
    from ..declaration import ChildDeclaration
    from ..supervision import Supervision


async def refuse_other_arguments(
    host: Host, supervision: Supervision, ref: ActorRef, props: Props[Any], declaration: ChildDeclaration
) -> None:
    """Raise `WrongArguments` if this process has given other arguments to the actor that a spawn has found."""
    if declaration.is_local:  # Its arguments are not encoded.
        state = spawn_state_of(supervision.local_cell(ref._type_name, ref._key))
        given = props.args, props.kwargs
        changed = None if state is None else differing_argument(host.codec, (state.args, state.kwargs), given)
    else:
        spec = declaration.spec
        first = await _first_spec(supervision, ref)
        changed = None if first is None or first == spec else changed_argument(host.codec, first, spec, spec)
    if changed is not None:
        actor = display(ref._type_name, ref._key)
        raise WrongArguments(
            f"{actor} is running, and {changed} differs from this process's earlier spawn of it. To start it anew, "
            f"first `await node.stop(ref)`. To use it as it is, get its ref with `await node.lookup("
            f"{props.cls.__qualname__}, name)`",
            certainty=NOT_SENT,
            actor=actor,
            node=host.node_id,
        )


async def _first_spec(supervision: Supervision, ref: ActorRef) -> bytes | None:
    """Return the encoded arguments and placement of this process's first spawn of an actor, if they are known."""
    if (wished := supervision.wishes.spec_of((ref._type_name, ref._key))) is not None:
        return wished
    row = await supervision.registry.row_of_named(ref._type_name, ref._key)  # A temporary actor has no wish.
    me = supervision.registry.me
    return row.spec if row is not None and not row.is_local and me is not None and is_claim_of(row.claim, me) else None
