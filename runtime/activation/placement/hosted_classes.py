"""The actor classes that a node knows, and the owners of their actors.

A class is known by name only if a peer has referred to it and this process has not imported it.

The owner of a keyed actor is a pure function of the view (`discovery.partitions.groups`): the ring over the members
that host its class and match its placement. Classes with the same hosts share a ring. The exception is a pinned key,
which belongs to the node where it lingers.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, cast

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, CodecError, Unreachable
from ringcast.logger import get_logger

from ....actors.actor import Actor, ActorType, actor_type, imported_type
from ....actors.index_tokens import announced_by, announcement
from ....actors.keys import key_for, without_enums
from ....actors.messages import HandlerOptions, Message
from ....actors.naming import NAME_MAX, are_script_copies, class_blob, class_from_blob, is_of_hidden_script
from ....actors.placement import Labels
from ....actors.props import require_concrete, unsubscripted
from ....actors.provided import lack, needs_of
from ....actors.ref import POOL, ActorRef, Caller, UnknownRef, display, is_spawned, ref_class
from ....actors.stored import declared_in
from ....actors.supervisor import Supervisor
from ....actors.topics import TOPIC_ENDPOINT
from ....discovery.member import FEATURE, Member, View, provider_feature
from ....discovery.partitions.groups import SHARED, Groups, Wanted, owners_of
from ....discovery.partitions.pins import Pins
from ....discovery.partitions.ring import check_key, key_hash, partition_of
from ....discovery.partitions.versions import HOSTING, Versions, describe
from .paged_list import PagedList
from .traits import traits_of

if TYPE_CHECKING:
    from ....actors.durable import DurableActor
    from ....discovery.partitions.table import Share
    from ..cell import Cell

KINDS_MAX = 65_536
"""Maximum number of known classes, so that peers cannot fill a node's memory with names."""

SEARCH_INTERVAL = 0.05
"""Minimum seconds between searches for a missing class."""


def hosting_features(names: frozenset[str], room: int) -> dict[str, str]:
    """Return the features that describe the hosted classes of these names, in at most `room` labels."""
    actors = [imported_type(name) for name in sorted(names)]
    indexes = announcement((token for one in actors if one for token in announced_by(one)), room - 1)
    classes = ((_schema(one), one.messages) if one else (0, ()) for one in actors)
    return describe(classes, room - len(indexes)) | indexes


def _schema(actor: ActorType) -> int:
    """Return a number that grows with the schema of the state, which counts most, and with those of the collections."""
    if not actor.cls.__is_durable__:
        return 1
    raised = sum(declared.schema - 1 for declared in declared_in(actor.cls).values())
    return cast("type[DurableActor[Any]]", actor.cls).schema * 100 + min(raised, 99)


class HostedClass:
    """One actor class on one node: its activations here, and its ring."""

    __slots__ = (
        "actor",
        "bound",
        "call_errors",
        "can_start_inline",
        "cells",
        "ended_turns",
        "failures",
        "group",
        "handler_errors",
        "hooks",
        "is_alone",
        "is_bulk_counted",
        "is_durable",
        "is_here",
        "looked_for_until",
        "name",
        "owners",
        "pages",
        "remote_messages",
        "share",
        "supervises",
        "traits",
        "version",
        "why_not_here",
    )

    def __init__(self, name: str, actor: ActorType | None) -> None:
        """Create the record of a class. `actor` is None if this process has not imported it."""
        self.cells: dict[Any, Cell] = {}
        self.pages: PagedList[Cell] = PagedList()
        """The same cells, for work in slices."""
        self.looked_for_until = 0.0
        """Monotonic time before which a missing class is not searched for again."""
        self.share: Share | None = None
        """This node's partitions of the class; None until it has owned any. See `PartitionOwnership`."""
        self.why_not_here = "has not imported its class"
        """The explanation that errors give when the class is missing."""
        self.is_bulk_counted = False
        """Whether one count on every partition covers all activations of the class; see `ownership`."""
        self.ended_turns = self.failures = 0
        """The turns of its ended activations, not counting their starts, and how often its actors have failed."""
        self.handler_errors = 0
        """The number of turns whose handler raised."""
        self.remote_messages = 0
        """The number of asks and tells that have arrived from other nodes. `ringcast plan` reads it."""
        self.call_errors: dict[str, int] = {}
        self._know(name, actor)

    def count_error(self, error: BaseException) -> None:
        """Count a failed call from this node to the class, if the error is one of ringcast's own."""
        if type(error).__module__ == Unreachable.__module__:
            name = type(error).__name__
            self.call_errors[name] = self.call_errors.get(name, 0) + 1

    def _know(self, name: str, actor: ActorType | None) -> None:
        self.name = name
        self.actor: ActorType = actor  # type: ignore[assignment]  # not to be used unless `is_here`
        self.is_here = actor is not None
        self.bound = actor.options.mailbox if actor is not None else 0
        self.group: str | None = name
        """The name of the class's partition group; None if each node runs its own actors of the class."""
        self.owners: tuple[str, ...] = ()
        self.is_alone = False
        """Whether a single member hosts the class, so that keys need no hashing."""
        self.version = 0
        self.hooks: dict[str, Message] = {}
        self.supervises = actor is not None and issubclass(actor.cls, Supervisor)
        """Whether its actors declare children."""
        self.is_durable = actor is not None and actor.cls.__is_durable__
        """Whether its actors' state is stored."""
        self.traits = traits_of(name, is_durable=self.is_durable)
        self.can_start_inline = (
            actor is not None and actor.cls.on_start is Actor.on_start and not self.supervises and not self.is_durable
        )
        if actor is not None:
            for hook in ("on_start", "on_stop", "on_terminated"):
                function = getattr(actor.cls, hook)
                self.hooks[hook] = Message(
                    name, hook, function, False, HandlerOptions(), is_transaction=self.is_durable
                )

    def replace(self, actor: ActorType) -> None:
        """Set the class, after it was first imported or its module was reloaded."""
        self._know(actor.name, actor)

    @property
    def any_message(self) -> Message:
        """An arbitrary message of the class, which identifies the class in a GRANT frame."""
        return next(iter(self.actor.messages.values()))

    def message(self, name: str) -> Message | None:
        """Return the message of that name, if the class is here and has it."""
        return self.actor.messages.get(name) or self.actor.run_operations.get(name) if self.is_here else None


class HostedClasses:
    """The actor classes of one node, under the present view."""

    def __init__(self, node_id: str, caller: Caller, allow_pickle: bool, groups: Groups | None = None) -> None:
        """Start with no classes and no view. Refs created here are bound to `caller`."""
        self.groups = groups if groups is not None else Groups()
        self.by_name: dict[str, HostedClass] = {}
        self.view: View | None = None
        self.members: dict[str, Member] = {}
        self.version = 0
        """Incremented with each view."""
        self.pins = Pins()
        """The keys that stay with a former owner; see `lingering`."""
        self._pinned = self.pins.holders
        self._versions = Versions(View("", 0, ()))
        self._hides_enums = False
        self._node_id = node_id
        self._caller = caller
        self._allow_pickle = allow_pickle
        self.is_wanted: Callable[[ActorType], bool] = lambda actor: False
        """Returns whether this node intends to host a class, even before a view lists it. Set by the node."""
        self.built_in_class: Callable[[str], type[Actor] | None] = lambda name: None
        """Imports one of ringcast's own classes by name; set by the node."""
        self.pool_ref: Callable[[Any, str | None], ActorRef] | None = None
        """Creates the ref of a pool from its key and node; set by the node."""
        self.provided: Mapping[str, object] = {}
        """The values of this node's providers, by the names of their types; set by the node."""
        self._hosts: dict[str, tuple[str, ...]] = {}
        self._keyed: dict[type[Any], tuple[type[ActorRef], str]] = {}
        """The ref class and the name of each class that `ref` has validated."""

    # ---- classes and refs ------------------------------------------------------------------------

    def named(self, name: str) -> HostedClass:
        """Return the node's record of an actor class, by its name on the wire."""
        kind = self.by_name.get(name)
        if kind is not None and (kind.is_here or monotonic() < kind.looked_for_until):
            return kind
        if (cls := self.built_in_class(name)) is not None:
            return self.of(actor_type(cls))
        if (actor := imported_type(name)) is not None:
            return self.of(actor)
        if kind is None:
            if len(self.by_name) >= KINDS_MAX:
                raise CodecError(f"peers have referred to more than {KINDS_MAX} classes; {name!r:.100} is one too many")
            kind = self.by_name[name] = HostedClass(name, None)
        kind.looked_for_until = monotonic() + SEARCH_INTERVAL
        return kind

    def ref_from_wire(self, parts: list[Any]) -> ActorRef:
        """Decode a ref received from a peer.

        Raises:
            CodecError: If the ref is malformed.
            TypeError: If its key is invalid.
        """
        name, key, node = parts
        if not (isinstance(name, str) and len(name) <= NAME_MAX and (node is None or isinstance(node, str))):
            raise CodecError("received a malformed actor reference")
        if not is_spawned(key):
            check_key(key)
        return self.ref_by_name(name, key, node)

    def of(self, actor: ActorType) -> HostedClass:
        """Return the node's record of an actor class that is in this process.

        A script that imports itself defines each class twice. The node keeps the copy that it used first, because the
        handlers of one copy cannot run on instances of the other.
        """
        kind = self.by_name.get(actor.name)
        if kind is None:
            kind = self.by_name[actor.name] = HostedClass(actor.name, actor)
            if actor.by_value and is_of_hidden_script(actor.cls):
                get_logger("ringcast").warning(
                    "Python cannot import this script, so each process that runs it has its own actors of this class",
                    actor_class=actor.cls.__qualname__,
                    advice="move the class into a module, or put the script's folder on PYTHONPATH",
                )
        elif kind.actor is not actor:  # known by name until now, or a reloaded module
            if kind.is_here:
                if are_script_copies(kind.actor.cls, actor.cls):
                    return kind
                self._keyed = {cls: known for cls, known in self._keyed.items() if known[1] != kind.name}
            kind.replace(actor)
        return kind

    def learn(self, name: str, blob: bytes | None) -> HostedClass:
        """Return the record of a class that a peer refers to, loading the class if it was sent by value."""
        kind = self.named(name)
        if blob is not None and not kind.is_here and self._allow_pickle:
            try:
                return self.of(actor_type(class_from_blob(name, blob)))
            except CodecError as error:
                kind.why_not_here = f"could not load it: {error}"
                raise
        return kind

    def is_known(self, name: str) -> bool:
        """Return whether a class is imported here or hosted by a member. Clients may refer only to these."""
        kind = self.named(name) if name == TOPIC_ENDPOINT else self.by_name.get(name)
        return (kind is not None and kind.is_here) or any(name in member.hosts for member in self.members.values())

    def known_ref(self, name: object, key: object, node: object) -> ActorRef:
        """Decode a ref received from a client. Unknown class names are not recorded.

        Raises:
            CodecError: If the ref is malformed or its class is unknown.
        """
        if not isinstance(name, str) or not (node is None or isinstance(node, str)) or not self.is_known(name):
            raise CodecError(f"a client sent a reference to an actor of class {name!r:.200}, which no member hosts")
        try:
            check_key(key)
        except TypeError as error:
            raise CodecError(f"a client sent an invalid reference: {error}") from None
        return self.ref_by_name(name, key, node)

    def blob(self, name: str) -> bytes | None:
        """Return the serialised class if it is sent by value, or None if it is sent by name."""
        kind = self.named(name)
        return class_blob(kind.actor.cls) if kind.is_here and kind.actor.by_value else None

    def ref(self, cls: type[Any], key: Any) -> Any:
        """Return the ref of a keyed actor; see `Node.ref`."""
        try:
            make_ref, name = self._keyed[cls]
        except (KeyError, TypeError):
            make_ref, name = self._checked(cls := unsubscripted(cls))
        if type(key) is not str and type(key) is not int:
            key = key_for(cls, key)
            if is_spawned(key):
                raise TypeError(
                    f"{key!r} cannot be an actor's key: it names a spawned actor; use the ref that spawn returned"
                )
        check_key(key)
        return make_ref(self._caller, name, key, None)

    def _checked(self, cls: type[Any]) -> tuple[type[ActorRef], str]:
        """Return the ref class and the name of a class, after checking that it can be activated by key.

        Raises:
            TypeError: If it is not a concrete actor class, or its constructor requires arguments.
        """
        actor = actor_type(cls)
        require_concrete(cls)
        if actor.required:
            raise TypeError(
                f"{cls.__qualname__} needs {', '.join(actor.required)} to be made, so it cannot be activated by its "
                f"name; give the constructor defaults, or start it with spawn(props({cls.__qualname__}, …))"
            )
        self._keyed[cls] = ref_class(self.of(actor).actor), actor.name
        return self._keyed[cls]

    def ref_by_name(self, name: str, key: Any, node: str | None) -> ActorRef:
        """Create a ref from a class name; an `UnknownRef` if the class is not imported."""
        if name == POOL and self.pool_ref is not None and is_spawned(key):
            return self.pool_ref(key, node)
        kind = self.named(name)
        cls = ref_class(kind.actor) if kind.is_here else UnknownRef
        return cls(self._caller, name, key, node)

    # ---- the view and the ring --------------------------------------------------------------------

    def install(self, view: View) -> None:
        """Install a new view. Owners are recomputed lazily."""
        self.view = view
        self.members = {member.id: member for member in view.members}
        self._hosts = self.groups.hosts(view)
        self._versions = Versions(view)
        self._hides_enums = any(SHARED in one.features and HOSTING not in one.features for one in view.members)
        self.version += 1

    def wire_key(self, key: Any) -> Any:
        """Return a key as peers are to get it.

        The release after 0.1.0 expects the value of an enum member. Given the member, it would open another row.
        """
        return without_enums(key) if self._hides_enums else key

    def hosts(self, kind: HostedClass) -> tuple[str, ...]:
        """Return the ids of the members that may run a class, ascending."""
        kind.group = group = self._group(kind)
        if group is None:
            return (self._node_id,) if len(self.members) >= self.groups.quorum else ()
        ids = self._hosts.get(group)
        if ids is None and self.view is not None:  # a new group, or a class that no member hosts
            self._hosts = self.groups.hosts(self.view)
            ids = self._hosts.setdefault(group, ())
        return ids or ()

    def fittest(self, kind: HostedClass, ids: tuple[str, ...]) -> tuple[str, ...]:
        """Return those of a class's hosts that run its fullest version; see `discovery.partitions.versions`."""
        return self._versions.fittest(kind.name, ids)

    def _group(self, kind: HostedClass) -> str | None:
        """Return the name of a class's partition group; None if each node runs its own actors of the class."""
        if kind.name == TOPIC_ENDPOINT:
            return None
        if kind.traits.group is not None:
            return kind.traits.group
        actor = kind.actor if kind.is_here else None
        if not (actor.by_value if actor is not None else "@" in kind.name):
            return kind.name
        wanted: Wanted = ()
        if actor is not None:
            if not (self._allow_pickle and actor.can_travel):
                return None
            if isinstance(actor.options.placement, Labels):
                wanted = actor.options.placement.wanted
            wanted += tuple((FEATURE + provider_feature(need), "") for need in needs_of(actor.cls))
        return self.groups.learn(wanted)

    @property
    def stands_by(self) -> bool:
        """Whether the node has started without a view, because nodes that it cannot reach serve its cluster."""
        return self.view is not None and self.view.number == 0

    def owner(self, kind: HostedClass, key: Any, node: str | None) -> str:
        """Return the id of the node where an actor belongs.

        Args:
            kind: Its class.
            key: Its key.
            node: For a spawned actor, the node where it was started.

        Raises:
            Unreachable: If there is none; certainty NOT_SENT.
        """
        if node is not None:
            if node in self.members or node == self._node_id:
                return node
            gone = f"{display(kind.name, key)} ran on node {node}, which has left the cluster or was lost"
            raise Unreachable(
                f"{gone}: spawn it again" if is_spawned(key) else f"node {node} has left the cluster or was lost",
                certainty=NOT_SENT,
                actor=display(kind.name, key),
                node=node,
            )
        owner = self.owner_or_none(kind, key)
        if owner is None:
            there = len(self.members)
            if there < self.groups.quorum:
                raise Unreachable(
                    f"{display(kind.name, key)} cannot run: the cluster has {there} members, and "
                    f'split_brain="static:{self.groups.quorum}" requires more: start more nodes',
                    certainty=NOT_SENT,
                    actor=display(kind.name, key),
                )
            advice = (kind.is_here and lack(needs_of(kind.actor.cls), self.provided)) or (
                "import its module on a node (`ringcast up MODULE`), and check Node(hosts=…) and the labels"
            )
            raise Unreachable(
                f"no member of the cluster hosts {kind.name}, so {display(kind.name, key)} cannot run: {advice}",
                certainty=NOT_SENT,
                actor=display(kind.name, key),
            )
        return owner

    def owner_or_none(self, kind: HostedClass, key: Any) -> str | None:
        """Return the id of the member that owns a keyed actor; None if nobody hosts its class."""
        if self._pinned and (holders := self._pinned.get((kind.name, key))):
            return holders[0][0]
        owners = kind.owners if kind.version == self.version else self.owners(kind)
        if kind.is_alone:
            return owners[0]
        if not owners:
            return None
        cell = kind.cells.get(key)
        if cell is not None and cell.partition >= 0:
            return owners[cell.partition]
        return owners[partition_of(key_hash(kind.name, key))]

    def is_about_to_host(self, kind: HostedClass) -> bool:
        """Return whether a class has no host yet, but this node has just imported it and is about to host it."""
        me = self.members.get(self._node_id)
        is_new = kind.is_here and me is not None and kind.name not in me.hosts and not self.owners(kind)
        return is_new and self.is_wanted(kind.actor)

    def owners(self, kind: HostedClass) -> tuple[str, ...]:
        """Return the owner's id for each partition of a class; empty if no member hosts it."""
        if kind.version != self.version:
            kind.version = self.version
            ids = self.fittest(kind, self.hosts(kind))
            kind.owners = owners_of(ids)
            kind.is_alone = len(ids) == 1
        return kind.owners
