"""Authorization of the messages to this node's actors.

Three rules can refuse a message with `NotAllowed`. They run before the actor is activated, and before a client's
arguments are decoded:

    exposure     clients reach only handlers that the class or `@handler(expose=True)` exposes (checked at the owner)
    allow        a credential's ``Class.method`` patterns: a client's are checked at its gateway, a limited
                 node's wherever its messages arrive
    authorize    the `Node(authorize=…)` hook, which sees every message from outside this node

Every way in ends in `AuthorizationGuard.check`, with the real caller, at the node that has the data. A gateway checks
first, so that a refusal is cheap. What was allowed is checked again for as long as it waits; see `revocation`.

A link between unlimited nodes without a hook is not checked at all. Every other link gets one of the `frame_filters`.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from ringcast.errors import NotAllowed
from ringcast.logger import get_logger
from ringcast.security.audit import audit_refusal
from ringcast.security.identity import NODE, Identity

from ...actors.ref import display
from ...actors.run_operations import RunOperation, RunVerb, split_operation
from ...actors.topics import TOPIC_ENDPOINT
from ...discovery.partitions.groups import BUILT_IN
from .credential_patterns import check_allowed, check_topic
from .frame_filters import FrameFilter, HookFilter, LimitedFilter

if TYPE_CHECKING:
    from .link import PeerLink
    from .revocation import Reauthorizer
    from .sealed_calls import SealedCodec

QUERY = "ringcast:find"
"""Begins the key of a client's `find`, `count` or `read`. The hook gets the rest: an actor's key, or else this text."""

LOOKUP = "ringcast:lookup"
"""The method of a client's `lookup`, which is judged by the handlers that it may call; see `clients.lookups`."""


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
        """The name of the operation, for `start` and `RunHandle` methods. The hook's method is the run's handler.

        It is None for a plain call, and ``"result"`` for `RunHandle.outcome`.
        """
        return None

    def __str__(self) -> str:
        """Return the actor's display name."""
        return display(self.class_name, self.key)


@dataclass(frozen=True, slots=True, eq=False)
class _WithOperation(ActorName):
    """An actor's name with an operation of a run's handle, such as ``cancel``.

    It equals the plain name, so that a hook which compares names judges the operations on that actor's runs too.
    """

    operation: RunVerb

    @property
    def run_verb(self) -> RunVerb:
        return self.operation

    def __eq__(self, other: object) -> bool:
        return ActorName(self.class_name, self.key) == other

    def __hash__(self) -> int:
        return hash(ActorName(self.class_name, self.key))


def actor_name(class_name: str, key: object, operation: RunOperation | None) -> ActorName:
    """Return the name that a hook is given for a message, or for an operation of a run's handle."""
    if operation == "outcome":  # It shows the same data, so one rule must protect both.
        operation = "result"
    return ActorName(class_name, key) if operation is None else _WithOperation(class_name, key, operation)


def is_query(key: Any, method: str) -> bool:
    """Return whether a client's call is a `find`, `count` or `read`, which is sent as a call to a pseudo-actor."""
    return key.__class__ is tuple and len(key) == 2 and key[0] == QUERY and method in ("find", "count", "read")


class Authorize(Protocol):
    """The signature of the ``Node(authorize=…)`` hook.

    The hook runs on the node's event loop for each message from outside the node. It must be fast and must not do I/O.

    It also sees members' calls to the built-in owners of topics, locks and other shared objects, whose class names
    begin with ``ringcast:``. It does not see the messages that members publish.
    """

    def __call__(self, caller: Identity, actor: ActorName, method: str, /) -> bool | str:
        """Return True to allow a message, and False or a readable reason to refuse it.

        Any other return value, or an exception, also refuses the message.
        """
        ...


class AuthorizationGuard:
    """Applies one node's authorization rules.

    Attributes:
        refused: The number of refused calls.
        open_rpc_methods: The RPC methods that limited nodes may use. Each handler gets the link as its first argument,
            and must call `check` itself.
        review: Checks again whatever waits. The node sets it if there is a hook, because only that can change its mind.
    """

    def __init__(self, node_id: str, cluster: str, authorize: Authorize | None) -> None:
        """Create a guard that consults the `authorize` hook, if given."""
        self.refused = 0
        self.open_rpc_methods: set[str] = set()
        self.review: Reauthorizer | None = None
        self._node_id = node_id
        self._cluster = cluster
        self._authorize = authorize
        self._log = get_logger("ringcast").bind(node=node_id)

    @property
    def has_hook(self) -> bool:
        """Whether the node has an `authorize` hook."""
        return self._authorize is not None

    def identity_of(self, link: PeerLink) -> Identity:
        """Return who is at the other end of a link. Without TLS, the id that the peer claims is trusted."""
        return link.identity or Identity(NODE, self._cluster, link.peer, b"")

    def frame_filter(self, link: PeerLink, seals: SealedCodec) -> FrameFilter | None:
        """Return the frame filter for a newly connected link, or None if the link needs no checks."""
        peer = self.identity_of(link)
        is_limited = peer.allow is not None
        if is_limited:
            return LimitedFilter(self, link, peer, seals).allowed_frames
        if self._authorize is not None:
            return HookFilter(self, link, peer, seals).allowed_frames
        return None

    def record_refusal(self, caller: Identity | None, error: NotAllowed) -> None:
        """Count a refused call, and record it in the audit log."""
        self.refused += 1
        audit_refusal("call refused", node=self._node_id, who=caller, reason=error)

    def admit(self, caller: Identity, class_name: str, key: Any, method: str) -> None:
        """Like `check`, for a message that has just arrived. It will be checked again for as long as it waits."""
        self.check(caller, class_name, key, method)
        if self.review is not None:
            self.review.begin()

    def check(self, caller: Identity, class_name: str, key: Any, method: str) -> None:
        """Check a message against the caller's credential, and then against the hook.

        Raises:
            NotAllowed: If either refuses it. The error names the rule.
        """
        # Some messages are the runtime's own encoding of a request. Both rules see what the user has asked for.
        operation = None
        if "#" in method:  # an operation of a run's handle, as in "place#cancel"
            method, operation = split_operation(method)
        if class_name == TOPIC_ENDPOINT:
            # Clients use topics and queues through this built-in class. The rules see the topic's name and the right.
            key, method = check_topic(caller, key, method)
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
            raise self._refusal_by_hook(caller, actor, method, verdict)

    def _refusal_by_hook(self, caller: Identity, actor: ActorName, method: str, verdict: object) -> NotAllowed:
        """Return the error for a message for which the hook has returned `verdict` instead of True."""
        if verdict is not False and not isinstance(verdict, str):
            self._log.error("authorize returned neither True, False nor a reason", returned=repr(verdict)[:200])
            verdict = "the hook returned an invalid result; see the node's log"
        reason = f": {verdict}" if verdict else ""
        if caller.role == NODE and actor.class_name.startswith(BUILT_IN):
            reason += f"; shared objects need the hook to allow nodes the classes that begin with {BUILT_IN!r}"
        return NotAllowed(f"{actor}.{method}: authorize refused {caller.role} {caller.name}{reason}")
