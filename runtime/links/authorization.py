"""Authorization of messages to this node's actors.

Three rules can refuse a message with `NotAllowed`. They run before the actor is activated, and before a client's
arguments are decoded:

    exposure     clients reach only handlers that the class or `@handler(expose=True)` exposes (checked at the owner)
    allow        a credential's ``Class.method`` patterns: a client's are checked at its gateway, a limited
                 node's wherever its messages arrive
    authorize    the `Node(authorize=…)` hook, which sees every message from outside this node

Every way in ends in `AuthorizationGuard.check`, with the real caller, at the node that has the data. A gateway checks
first, so that a refusal is cheap. What was allowed is checked again for as long as it waits; see `revocation`.

A link between unlimited nodes without a hook is not checked at all. Every other link gets a frame filter.

A limited node is a member and runs application code, but a compromised one is confined to its patterns. It cannot reply
to calls made to other nodes, act for other nodes or clients, spawn or stop actors, or send classes or pickles.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Protocol

from ringcast.errors import CodecError, NotAllowed
from ringcast.logger import get_logger

from ...actors.ref import display, unknown_messages
from ...actors.run_operations import RunVerb, split_operation
from ...actors.topics import TOPIC_ENDPOINT
from ...discovery.partitions.groups import BUILT_IN
from ...security.audit import audit_refusal
from ...security.identity import NODE, Identity
from ...security.patterns import allows_names, last_part, wider_pattern
from ..transport import frames as wire
from ..transport.rpc import QUERY_FOR

if TYPE_CHECKING:
    from ..activation.messages.envelope import ErrorSink
    from .link import PeerLink
    from .revocation import Reauthorizer
    from .sealed_calls import SealedCodec

FrameFilter = Callable[[Iterable[list[Any]]], Iterable[list[Any]]]

QUERY = "ringcast:find"
"""Begins the key of a client's `find`, `count` or `read`. The hook gets the rest: an actor's key, or else this text."""

_FOR_CLIENTS = "call for clients; connect to another node"
_MESSAGES = frozenset({wire.REQUEST, wire.REQUEST_X, wire.TELL, wire.TELL_X})
_ANSWERS = frozenset({wire.REPLY, wire.ERROR, wire.ITEM, wire.END, wire.MOVED})


@dataclass(frozen=True, slots=True)
class ActorName:
    """The actor to which a message is addressed.

    Attributes:
        class_name: The class's name on the wire, such as ``shop.carts:Cart``.
        key: The actor's key.
    """

    class_name: str
    key: Any

    @property
    def run_verb(self) -> RunVerb | None:
        """For `start` and the methods of a `RunHandle`, their name. The method is then the run's handler."""
        return None

    def __str__(self) -> str:
        """Return the actor's display name."""
        return display(self.class_name, self.key)


@dataclass(frozen=True, slots=True, eq=False)
class _WithOperation(ActorName):
    """An actor's name with an operation. It equals the plain name, whose two fields every release knows."""

    operation: RunVerb

    @property
    def run_verb(self) -> RunVerb:
        return self.operation

    def __eq__(self, other: object) -> bool:
        return ActorName(self.class_name, self.key) == other

    def __hash__(self) -> int:
        return hash(ActorName(self.class_name, self.key))


def actor_name(class_name: str, key: object, operation: RunVerb | None) -> ActorName:
    """Return the name that a hook is given for a message, or for an operation of a run's handle."""
    return ActorName(class_name, key) if operation is None else _WithOperation(class_name, key, operation)


class Authorize(Protocol):
    """The signature of the ``Node(authorize=…)`` hook.

    The hook runs on the node's event loop for each message from outside the node. It must be fast and must not do I/O.
    """

    def __call__(self, caller: Identity, actor: ActorName, method: str, /) -> bool | str:
        """Return True to allow a message, and False or a readable reason to refuse it.

        Any other return value, or an exception, also refuses the message.
        """
        ...


class AuthorizationGuard:
    """Applies one node's authorization rules."""

    def __init__(self, node_id: str, cluster: str, authorize: Authorize | None) -> None:
        """Create a guard that consults the `authorize` hook, if given."""
        self.refused = 0
        self.open_rpc_methods: set[str] = set()
        """RPC methods open to limited nodes. Each gets the link as its first argument, and must call `check` itself."""
        self._node_id = node_id
        self._cluster = cluster
        self._authorize = authorize
        self.review: Reauthorizer | None = None
        """Checks again whatever waits. The node sets it if there is a hook, because only that can change its mind."""
        self._log = get_logger("ringcast").bind(node=node_id)

    @property
    def has_hook(self) -> bool:
        """Whether the node has an `authorize` hook."""
        return self._authorize is not None

    def identity_of(self, link: PeerLink) -> Identity:
        """Return who is at the other end of a link. Without TLS, the id that the peer claims is trusted."""
        return link.identity or Identity(NODE, self._cluster, link.peer, b"")

    def record_refusal(self, caller: Identity | None, error: NotAllowed) -> None:
        """Count a refused call, and record it in the audit log."""
        self.refused += 1
        audit_refusal("call refused", node=self._node_id, who=caller, reason=error)

    def check(self, caller: Identity, class_name: str, key: Any, method: str) -> None:
        """Check a message against the caller's credential and the hook.

        Raises:
            NotAllowed: If either refuses it. The error names the rule.
        """
        operation = None
        if "#" in method:
            method, operation = split_operation(method)
        if class_name == TOPIC_ENDPOINT:
            key, method = _checked_topic(caller, key, method)
            if method == "put":
                class_name = "ringcast:Queue"
        else:
            check_allowed(caller, class_name, method)
        if self._authorize is None:
            return
        if caller.role != NODE and operation is None and is_query(key, method):
            key = key[1] if method == "read" else QUERY
        actor = actor_name(class_name, key, operation)
        try:
            verdict: object = self._authorize(caller, actor, method)
        except Exception as error:
            self._log.error("authorize failed, so the call was refused", caller=str(caller), exc_info=error)
            verdict = "the hook failed; the node's log says why"
        if verdict is not True:
            if verdict is not False and not isinstance(verdict, str):
                self._log.error("authorize returned neither True, False nor a reason", returned=repr(verdict)[:200])
                verdict = "the hook returned an invalid result; see the node's log"
            reason = f": {verdict}" if verdict else ""
            if caller.role == NODE and class_name.startswith(BUILT_IN):
                reason += f"; shared objects need the hook to allow nodes the classes that begin with {BUILT_IN!r}"
            raise NotAllowed(f"{actor}.{method}: authorize refused {caller.role} {caller.name}{reason}")

    def admit(self, caller: Identity, class_name: str, key: Any, method: str) -> None:
        """Check a message that arrives, and have the review run while it waits; see `check`."""
        self.check(caller, class_name, key, method)
        if self.review is not None:
            self.review.begin()

    def frame_filter(self, link: PeerLink, seals: SealedCodec) -> FrameFilter | None:
        """Return the frame filter for a newly connected link, or None if the link needs no checks."""
        caller = self.identity_of(link)
        if caller.allow is not None:
            return LimitedFilter(self, link, caller, seals).allowed_frames
        return None if self._authorize is None else HookFilter(self, link, caller, seals).allowed_frames


def is_query(key: Any, method: str) -> bool:
    """Return whether a client's call is a `find`, `count` or `read`; see `clients.query_service`."""
    return key.__class__ is tuple and len(key) == 2 and key[0] == QUERY and method in ("find", "count", "read")


def check_allowed(caller: Identity, class_name: str, method: str) -> None:
    """Check a message against the patterns in the caller's certificate.

    Raises:
        NotAllowed: If no pattern matches. The error lists the patterns.
    """
    if not caller.may(class_name, method):
        patterns = ", ".join(caller.allow or ()) or "nothing"
        wider = wider_pattern(caller.allow or (), class_name)
        raise NotAllowed(
            f"the credential of {caller.role} {caller.name} allows {patterns}; not {short_name(class_name)}.{method}"
            + (f"; for all classes of that package, issue it with --allow {wider!r}" if wider else "")
        )


def _checked_topic(caller: Identity, key: object, method: str) -> tuple[str, str]:
    """Check a call to a topic's endpoint against the credential; return the topic and the right needed."""
    match key:
        case (str() as topic, str()):
            right = method.rpartition("_")[2]
            if caller.allow is None or any(allows_names(pattern, (topic,), right) for pattern in caller.allow):
                return topic, right
            patterns = ", ".join(caller.allow) or "nothing"
            raise NotAllowed(f"the credential of {caller.role} {caller.name} allows {patterns}; not {topic}.{right}")
        case _:
            raise NotAllowed(f"{key!r:.100} does not name a topic: use client.topic(…)")


def short_name(class_name: str) -> str:
    """Return the short class name that patterns may use: ``Cart`` for ``shop.carts:Cart``."""
    return last_part(class_name)


class HookFilter:
    """The frame filter that passes each message from a member to the `authorize` hook."""

    def __init__(self, guard: AuthorizationGuard, link: PeerLink, caller: Identity, seals: SealedCodec) -> None:
        """Filter the frames that `caller` sends over `link`."""
        self._guard = guard
        self._link = link
        self._caller = caller
        self._seals = seals

    def allowed_frames(self, frames: Iterable[list[Any]]) -> Iterator[list[Any]]:
        """Yield the allowed frames, and reply to the others with an error.

        Frames are handled lazily, because `codec.failure` describes only the frame decoded last.
        """
        codec = self._link.codec
        for frame in frames:
            if codec.failure is None:
                if self._is_allowed(frame):
                    yield frame
            elif self._may_fail(frame):
                yield frame
            else:
                codec.take_failure()

    def _may_fail(self, frame: list[Any]) -> bool:
        """Return whether a frame with an undecodable value should be passed on to the link."""
        return True

    def _is_allowed(self, frame: list[Any]) -> bool:
        code, link, caller = frame[0], self._link, self._caller
        try:
            if code in _MESSAGES:
                number, key = (frame[2], frame[3]) if code in (wire.REQUEST, wire.REQUEST_X) else (frame[1], frame[2])
                kind, message = link.messages[number]
                if code == wire.REQUEST_X and frame[6][4] not in (None, link.peer, link.node_id):
                    caller = self._origin(link.incoming.asker(link, frame))
                elif (packed := wire.teller_in(frame)) is not None:
                    caller = self._teller(packed)
                self._check_message(caller, kind.name, key, message.name)
            elif code == wire.FOR_CLIENT:
                caller = self._seals.caller(frame[7][1])
                self._check_message(caller, frame[2], frame[4], frame[3])
            elif code == wire.SYSTEM and frame[2] == "deliver":  # the messages of `Context.send`
                for _, _, method, _ in frame[7]:
                    self._check_message(caller, frame[3], frame[4], method)
        except NotAllowed as error:
            self._refuse(frame, caller, link.incoming.asker(link, frame), error)
            return False
        return True

    def _origin(self, asker: ErrorSink) -> Identity:
        """Return the node that has made a forwarded ask. Until it connects, its id tells its certificate's name."""
        shown: Identity | None = getattr(asker, "identity", None)
        member = self._link.incoming.host.kinds.members.get(asker.peer)
        if shown is not None or member is None or self._caller.name == "*":
            return shown or self._caller
        return replace(self._caller, name=member.id.rpartition(".")[0] or member.id, key=member.key)

    def _teller(self, packed: bytes) -> Identity:
        """Return the node that has told a forwarded message. As with asks, the hook never sees its own node."""
        teller = replace(self._seals.caller(packed), role=NODE)
        return self._caller if teller.speaks_for(self._link.node_id) else teller

    def _check_message(self, caller: Identity, class_name: str, key: Any, method: str) -> None:
        self._guard.admit(caller, class_name, key, method)

    def _refuse(self, frame: list[Any], caller: Identity, asker: ErrorSink, error: NotAllowed) -> None:
        """Return the message's credit to the peer, and send the error to `asker`, who waits for the reply."""
        link, code = self._link, frame[0]
        self._guard.record_refusal(caller, error)
        if code == wire.SYSTEM:
            asker.fail(frame[1], error)
        elif code == wire.FOR_CLIENT:
            link.grant(unknown_messages(frame[2], "?"), frame[4], 1)
            asker.refuse(frame[1], self._seals.error(error))
        elif code in (wire.REQUEST, wire.REQUEST_X):
            _, message = link.messages[frame[2]]
            link.grant(message, frame[3], 1)
            asker.fail(frame[1], error)
        else:
            _, message = link.messages[frame[1]]
            link.grant(message, frame[2], 1)
            link.report_dropped(message, frame[2], error)


class LimitedFilter(HookFilter):
    """The frame filter for a link to a limited node."""

    def _may_fail(self, frame: list[Any]) -> bool:
        return frame[0] not in _ANSWERS or self._is_expected_reply(frame)

    def _is_expected_reply(self, frame: list[Any]) -> bool:
        """Return whether a reply frame belongs to a call that was sent to this peer."""
        call = self._link.router.calls.get(frame[1])
        return call is not None and call.link is self._link

    def _is_allowed(self, frame: list[Any]) -> bool:
        link, code = self._link, frame[0]
        if code in _ANSWERS:
            return self._is_expected_reply(frame)
        if code == wire.SYSTEM:
            if type(frame[2]) is str and frame[2] in self._guard.open_rpc_methods:
                frame.insert(3, link)
                return True
            what = _FOR_CLIENTS if frame[2] == QUERY_FOR.name else f"{frame[2]} actors"
            link.fail(frame[1], NotAllowed(f"{self._credential_name} is limited: it may not {what}"))
            return False
        if code == wire.DEFINE and frame[5] is not None:
            raise CodecError(f"{self._credential_name} is limited, and sent a class by value")
        if code == wire.FOR_CLIENT:  # a limited node could name any client
            why = f"{self._credential_name} is limited: it may not {_FOR_CLIENTS}"
            self._refuse(frame, self._caller, link, NotAllowed(why))
            return False
        if code == wire.TELL_X:  # a limited node could name any teller, so it answers for what it forwards
            del frame[5:]
        if code == wire.REQUEST_X:
            meta = frame[6]
            if meta[4] not in (None, link.peer):
                link.log.warning("a limited node may not forward another node's call")
                return False
            if meta[6] is not None:  # prefix its idempotency keys, so it cannot read replies cached for other callers
                meta[6] = f"node {self._caller.name}: {meta[6]}"
        return super()._is_allowed(frame)

    def _check_message(self, caller: Identity, class_name: str, key: Any, method: str) -> None:
        if class_name.startswith(BUILT_IN):
            raise NotAllowed(
                f"{self._credential_name} is limited: it may not use locks, topics or other shared objects"
            )
        check_allowed(self._caller, class_name, split_operation(method)[0])
        super()._check_message(caller, class_name, key, method)

    @property
    def _credential_name(self) -> str:
        return f"the credential of {self._caller.role} {self._caller.name}"
