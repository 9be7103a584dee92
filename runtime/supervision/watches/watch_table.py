"""The watches that the actors and the application code of one node hold."""

import asyncio
import itertools
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ....actors.ref import ActorRef, is_spawned
from ...transport import rpc
from .handover_format import WatchHandover

if TYPE_CHECKING:
    from ....discovery.member import Identity
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from ..actor_ids import ActorId
    from ..supervision import Supervision


@dataclass(slots=True, eq=False)
class Watch:
    """One watch, on the node of its watcher.

    Attributes:
        number: Identifies the watch to other nodes.
        ref: The target: the watched actor.
        callback: For a watch of application code: is called once, with the reason of the target's end.
        watcher: For a watch of an actor: that actor.
        began_in_view: The number of the view in which the watch began; 0 until it is added to the table.
        arrived_in_view: The last view in which this node, as the owner, has accepted a handover of it; 0 if none.
        target_host: The node incarnation that runs the target; None during the lookup.
        former_hosts: The other nodes with which the watch was registered, while the target ran there.
        unasked_owners: The nodes that have owned a keyed target while the watch was not registered there.
        registering: The task that looks up the target and registers the watch, while it runs.
        end_reason: Why the target has ended. It is set when the watch fires.
        target_claim: The id of the spawn that created the target, once it is known.
        earlier_end_reasons: The reasons of earlier actors of the target's name, whose notices are still in the mailbox.
        is_being_handed_over: Whether a handover to the watcher's new owner is in progress.
        is_resumed: Whether the watch was restored from the row of a spawned watcher.
    """

    number: int
    ref: ActorRef
    callback: Callable[[str], None] | None = None
    watcher: ActorId | None = None
    began_in_view: float = 0
    arrived_in_view: int = 0
    target_host: Identity | None = None
    former_hosts: tuple[str, ...] = ()
    unasked_owners: tuple[str, ...] = ()
    registering: asyncio.Task[None] | None = None
    end_reason: str | None = None
    target_claim: str = ""
    earlier_end_reasons: tuple[str, ...] = ()
    is_being_handed_over: bool = False
    is_resumed: bool = False

    @property
    def target(self) -> ActorId:
        """The class name and key of the watched actor."""
        return self.ref._type_name, self.ref._key

    @property
    def target_node(self) -> str | None:
        """The id of the node in `target_host`."""
        return None if self.target_host is None else self.target_host[0]

    @property
    def has_keyed_target(self) -> bool:
        """Whether the watched actor is keyed. Only the ref of a spawned actor names a node."""
        return self.ref._node is None

    @property
    def has_keyed_watcher(self) -> bool:
        """Whether the watcher is a keyed actor."""
        return self.watcher is not None and not is_spawned(self.watcher[1])

    def as_handover(self) -> WatchHandover:
        """Return what another node needs to continue this watch of an actor."""
        assert self.watcher is not None, "only the watches of actors move"
        return WatchHandover(self.watcher, self.target, self.ref._node, self.target_host, self.began_in_view)


class WatchTable:
    """Stores one node's watches by number and by watcher, and ends them."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._numbers = itertools.count(1)
        self.by_number: dict[int, Watch] = {}
        self.by_watcher: dict[ActorId, dict[ActorId, Watch]] = {}
        """The watches of actors, by watcher and then by target."""
        self.class_names: set[str] = set()
        """The classes of all targets and watchers that the table has ever had."""

    @property
    def view_number(self) -> int:
        """The number of this node's view; 0 before its first."""
        view = self._host.view
        return 0 if view is None else view.number

    def next_number(self) -> int:
        """Return a number that no other watch of this process has."""
        return next(self._numbers)

    def add(self, watch: Watch) -> None:
        """Add a watch. Unless it comes from another node, it begins in the current view."""
        self.by_number[watch.number] = watch
        self.class_names.update(type_name for type_name, _ in filter(None, (watch.target, watch.watcher)))
        if not watch.began_in_view:
            watch.began_in_view = self.view_number
        if watch.watcher is not None:
            self.by_watcher.setdefault(watch.watcher, {})[watch.target] = watch
            self._supervision.ended_watches.exempt(watch.watcher, watch.target, watch.began_in_view)

    def find(self, watcher: ActorId, target: ActorId) -> Watch | None:
        """Return the watch that an actor has on a target, if any."""
        return self.by_watcher.get(watcher, {}).get(target)

    def is_current(self, watch: Watch) -> bool:
        """Return False if a watch has ended, or its watcher has and it only waits to be withdrawn."""
        if watch.watcher is None:
            return watch.number in self.by_number
        return self.find(watch.watcher, watch.target) is watch

    def owner_of(self, actor: ActorId) -> str | None:
        """Return the member on which a keyed actor runs or would be activated; None if no member hosts its class."""
        type_name, key = actor
        classes = self._host.classes
        return classes.owner_or_none(classes.named(type_name), key)

    def is_watcher_owned_here(self, watch: Watch) -> bool:
        """Return whether the keyed watcher of a watch belongs on this node in the current view."""
        assert watch.watcher is not None, "only the watches of actors move"
        return self.owner_of(watch.watcher) == self._host.node_id

    # ---- ending watches --------------------------------------------------------------------------

    def drop(self, watch: Watch) -> None:
        """Remove a watch from this node and from its backups, without telling the target's node."""
        self.by_number.pop(watch.number, None)
        if watch.watcher is not None and self.is_current(watch):
            watches = self.by_watcher[watch.watcher]
            del watches[watch.target]
            if not watches:
                del self.by_watcher[watch.watcher]
            self._supervision.watch_backups.withdraw((watch.watcher, watch.target))

    def cancel(self, watch: Watch) -> None:
        """Remove a watch, and withdraw it from all nodes with which it is registered."""
        if watch.number not in self.by_number:
            return
        self.drop(watch)
        nodes = list(watch.former_hosts)
        if watch.target_node is not None:
            nodes.append(watch.target_node)
        request = rpc.UNWATCH(*watch.target, self._host.node_id, watch.number)
        for node in dict.fromkeys(nodes):
            self._node_calls.post(node, request, repeat_while=lambda: True)

    def remove_fired(self, watch: Watch) -> None:
        """Remove a watch that has fired. The node that fired it has forgotten it already, but former hosts have not."""
        if watch.former_hosts:
            self.cancel(watch)
        else:
            self.drop(watch)
