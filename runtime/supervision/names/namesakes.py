"""Keeps a keyed actor from running beside a spawned actor of the same class and name, its *namesake*.

Every way to reach a key ends in the start of an actor on the key's owner, so that is where it is refused. Only a key
that the index lists costs a question to the registry. A durable actor with a stored row always starts, because its
data must stay reachable.

If the keyed actor was there first, the spawn raises. A declared child cannot, because one stray call would then keep
its whole tree down. So the keyed actor is deactivated instead, as it is if the two start at the same moment.
"""

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, CallError, WrongArguments

from ....actors.actor import actor_type
from ....actors.ref import POOL, SPAWNED, ActorRef, display
from ....actors.spawned import ParentPath
from ...activation.context.activation_context import caller_of
from ...registry.decisions import NoSuchChild
from ...registry.taken_names import TakenName, name_in
from ...transport import rpc
from .exchange import is_full

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.messages.envelope import Envelope
    from ...activation.placement.hosted_classes import HostedClass
    from ...registry.rows import RegistryRow
    from ...routing.node_calls import NodeCalls
    from ..supervision import Supervision

OWNER_TIMEOUT = 0.5
"""Seconds for which a spawn waits to hear whether a keyed actor has its name."""


class Namesakes:
    """Answers one node's questions about the names that spawned actors have taken."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._registry = supervision.registry
        self._exchange = supervision.names
        self._index = supervision.names.index
        node_calls.serve(rpc.IS_ACTIVE, self._on_is_active)

    # ---- a keyed actor that comes second ---------------------------------------------------------

    def may_have_namesake(self, cell: Cell) -> bool:
        """Return whether a keyed actor has to start through `prepare_keyed_start`. Each activation asks this."""
        actor_class = cell.actor_class
        if self._exchange.is_copying:
            return isinstance(cell.key, str) and actor_class.traits.may_be_spawned
        names = self._index.by_class.get(actor_class.name)
        return names is not None and cell.key in names

    async def prepare_keyed_start(self, cell: Cell) -> bool:
        """Do `Cell.prepare_start`, but refuse the waiting messages and return False if the actor has a namesake."""
        await self._exchange.wait_for_copy()
        namesake = await self._find(cell.actor_class.name, cell.key)
        if cell.life.is_ending or not self._host.ownership.admits(cell):
            return False
        if namesake is not None and not cell.actor_class.is_durable:
            self._refuse(cell, namesake)
            return False
        if not await cell.prepare_start():
            return False
        if namesake is not None and not cell.has_stored_row:
            self._refuse(cell, namesake)
            return False
        return True

    def _refuse(self, cell: Cell, namesake: TakenName) -> None:
        def refusal(envelope: Envelope) -> WrongArguments:
            # A parent's path can contain another user's key.
            what = _explain(cell.actor_class, namesake, shows_parent=caller_of(envelope) is None)
            return cell.error(WrongArguments, envelope.message, what)

        cell.retire("stopped")  # so that neither a watch nor `keep_running` starts it again
        cell.refuse_waiting(refusal)

    async def refuse_ref(self, ref: object) -> None:
        """Raise if a keyed ref that is to be stopped or watched stands for a spawned actor. Neither would start it."""
        if not isinstance(ref, ActorRef) or not isinstance(ref._key, str):
            return
        actor_class = self._host.classes.named(ref._type_name)
        if not actor_class.is_here or actor_class.is_durable or not actor_class.traits.may_be_spawned:
            return
        await self._exchange.wait_for_copy()
        namesake = await self._find(actor_class.name, ref._key)
        if namesake is not None:
            what = _explain(actor_class, namesake, shows_parent=True)
            raise WrongArguments(what, certainty=NOT_SENT, actor=display(actor_class.name, ref._key))

    async def _find(self, class_name: str, name: str) -> TakenName | None:
        """Return a living spawned actor with this class and name, if there is one."""
        while (entry := self._index.first(class_name, name)) is not None:
            if await self.is_alive(entry):
                return entry
        return None

    async def is_alive(self, entry: TakenName) -> bool:
        """Return whether an actor lives, or else drop it from the index. If the registry cannot tell, it does."""
        me = self._host.members.get(self._host.node_id)
        if me is not None and not is_full(me):
            return True
        key = SPAWNED, entry.path
        is_alive = True
        with contextlib.suppress(CallError, TimeoutError):
            async with asyncio.timeout(self._node_calls.timeout):
                if entry.parent_path:
                    answer = await self._registry.look_up_child(entry.class_name, key, ParentPath(entry.parent_path))
                    is_alive = not isinstance(answer, NoSuchChild) and answer[0]
                else:
                    is_alive, _ = await self._registry.look_up_named(entry.class_name, key)
        if not is_alive:
            self._index.remove(entry)
        return is_alive

    # ---- a keyed actor that was there first ------------------------------------------------------

    async def require_free_key(self, row: RegistryRow) -> None:
        """Raise if a spawn would create an actor beside a running keyed one of its name.

        A durable actor is spared, because both may have stored rows.
        """
        classes = self._host.classes
        actor_class = classes.named(row.type_name)
        is_in_pool = row.parent is not None and row.parent[0] == POOL
        if not row.is_named or is_in_pool or actor_class.actor.required or actor_class.is_durable:
            return
        entry = name_in(row)
        owner = classes.owner_or_none(actor_class, entry.name)
        if owner is None:
            return
        try:
            request = rpc.IS_ACTIVE(entry.class_name, entry.name)
            is_active = await self._node_calls.call(owner, request, seconds=OWNER_TIMEOUT)
        except CallError:
            return  # its owner deactivates it when it learns the name
        if is_active and not await self.is_alive(entry):
            ref = f"node.ref({actor_class.actor.cls.__name__}, {entry.name!r})"
            raise WrongArguments(
                f"{display(*row.actor)} cannot be spawned, because a keyed actor of that class and name runs on node "
                f"{owner}. Choose another name, or end that actor with `await node.stop({ref})`, and replace "
                f"`{ref}` by `await node.lookup(…)` in the code that calls it",
                certainty=NOT_SENT,
                actor=display(*row.actor),
                node=owner,
            )

    async def _on_is_active(self, class_name: str, key: str) -> bool:
        cell = self._keyed_cell(class_name, key)
        return cell is not None and cell.actor is not None and not cell.life.is_ending

    def displace(self, entry: TakenName) -> asyncio.Task[None] | None:
        """If a keyed actor runs here under a name that was just taken, return a task that deactivates it."""
        cell = self._keyed_cell(entry.class_name, entry.name)
        if cell is None or cell.has_stored_row or self._host.ended is not None:
            return None

        async def deactivate() -> None:
            if await self.is_alive(entry) and cell.is_registered:
                cell.retire("idle")  # its next message is refused
                await self._host.wait_until_removed(cell)

        return self._host.background(deactivate())

    def _keyed_cell(self, class_name: str, key: str) -> Cell | None:
        actor_class = self._host.classes.by_name.get(class_name)
        return None if actor_class is None else actor_class.cells.get(key)

    # ---- the default name of a tree --------------------------------------------------------------

    async def default_tree_name(self, cls: type[Any]) -> str:
        """Return the name that a supervisor has if the caller gives none: that of its class, or a former one.

        Only a class with ``name=`` stays the same class when it is renamed. A tree that this process has asked for by
        its name is another tree.

        Raises:
            ValueError: If several trees may be meant.
        """
        if cls.__class_options__.name is None or self._host.classes.stands_by:
            return cls.__name__
        await self._exchange.wait_for_copy()
        entries = self._index.under_root(actor_type(cls).name)
        names: set[str] = set()
        for entry in entries:
            is_default = entry.name == cls.__name__
            is_other_tree = not entry.name.isidentifier() or self._supervision.wishes.is_asked_by_name(entry)
            if (is_default or not is_other_tree) and await self.is_alive(entry):
                names.add(entry.name)
        if not names or cls.__name__ in names:
            return cls.__name__
        if len(names) > 1:
            raise ValueError(
                f"several trees of {cls.__qualname__} are running: {', '.join(sorted(names))}. Give one of these "
                f"names, or a new one, as in supervise({cls.__name__}, {cls.__name__!r})"
            )
        return names.pop()


def _explain(actor_class: HostedClass, namesake: TakenName, *, shows_parent: bool) -> str:
    arguments = f"{actor_class.actor.cls.__name__}, {namesake.name!r}"
    if namesake.parent_path:
        arguments += f", parent={namesake.parent_path!r}" if shows_parent else ", parent=…"
    return (
        f"{display(actor_class.name, namesake.name)} would be a second actor beside the spawned one of that name. "
        f"Find that one with `await node.lookup({arguments})`, or use another key"
    )
