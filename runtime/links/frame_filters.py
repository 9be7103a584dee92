"""Filters that authorize the frames of one link before it dispatches them.

`HookFilter` is for a trusted peer of a node that has an `authorize` hook. `LimitedFilter` is for a limited node. Such a
node is a member and runs application code, but a compromised one is confined to its patterns. It cannot reply to calls
made to other nodes, act for other nodes or clients, spawn or stop actors, or send classes or pickles.

The layouts of the frames are listed in `transport.frames`. REQUEST is an ask, the frames that end in _X have options,
SYSTEM is an RPC, FOR_CLIENT is a call that a gateway makes for a client, and DEFINE gives a handler its number. A
forwarded tell may name its *teller*, the node that first sent it.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError, NotAllowed
from ringcast.security.identity import NODE, Identity

from ...actors.ref import unknown_messages
from ...actors.run_operations import split_operation
from ...actors.turn import STEP_ASK
from ...discovery.partitions.groups import BUILT_IN
from ..transport import frames as wire
from ..transport import rpc
from .credential_patterns import check_allowed

if TYPE_CHECKING:
    from ..activation.messages.envelope import ErrorReplyTarget
    from .authorization import AuthorizationGuard
    from .link import PeerLink
    from .sealed_calls import SealedCodec

FrameFilter = Callable[[Iterable[list[Any]]], Iterable[list[Any]]]
"""Takes the frames of a batch, and yields those that the link may dispatch."""

_CALL_FOR_CLIENTS = "call for clients; connect to another node"
_ASKS = frozenset({wire.REQUEST, wire.REQUEST_X})
_TELLS = frozenset({wire.TELL, wire.TELL_X})
_ANSWERS = frozenset({wire.REPLY, wire.ERROR, wire.ITEM, wire.END, wire.MOVED})

# The index of the options in a REQUEST_X frame, and those of three fields among them.
_OPTIONS = 6
_CHAIN = 2
_ORIGIN = 4
_IDEMPOTENCY_KEY = 6


class HookFilter:
    """Passes each message that arrives over one link to the `authorize` hook, with the identity of its real sender."""

    def __init__(self, guard: AuthorizationGuard, link: PeerLink, peer: Identity, seals: SealedCodec) -> None:
        """Filter the frames that the node `peer` sends over `link`. `seals` unpacks the identities of clients."""
        self._guard = guard
        self._link = link
        self._peer = peer
        self._seals = seals

    def allowed_frames(self, frames: Iterable[list[Any]]) -> Iterator[list[Any]]:
        """Yield the allowed frames, and answer the others with an error.

        Frames are handled lazily, because `codec.failure` describes only the frame that was decoded last.
        """
        codec = self._link.codec
        for frame in frames:
            if codec.failure is None:
                if self._is_allowed(frame):
                    yield frame
            elif self._may_pass_undecodable(frame):
                yield frame  # the link delivers nothing of it, and fails the call that it names
            else:
                codec.take_failure()

    def _may_pass_undecodable(self, frame: list[Any]) -> bool:
        """Return whether the link may see a frame of which a value could not be decoded."""
        return True

    def _is_allowed(self, frame: list[Any]) -> bool:
        """Return whether a frame is allowed. If it is not, its sender has been told."""
        code = frame[0]
        link = self._link
        caller = self._peer
        try:
            if code in _ASKS:
                actor_class, message = link.messages[frame[2]]
                key = frame[3]
                is_forwarded = code == wire.REQUEST_X and frame[_OPTIONS][_ORIGIN] not in (
                    None,
                    link.peer,
                    link.node_id,
                )
                if is_forwarded:
                    caller = self._forwarded_caller(link.incoming.asker(link, frame))
                self._check_message(caller, actor_class.name, key, message.name)
            elif code in _TELLS:
                actor_class, message = link.messages[frame[1]]
                key = frame[2]
                packed_teller = wire.teller_in(frame)
                if packed_teller is not None:
                    caller = self._forwarded_teller(packed_teller)
                self._check_message(caller, actor_class.name, key, message.name)
            elif code == wire.FOR_CLIENT:
                class_name, method, key = frame[2:5]
                packed_client = frame[7][1]
                caller = self._seals.caller(packed_client)
                self._check_message(caller, class_name, key, method)
            elif code == wire.SYSTEM and frame[2] == rpc.DELIVER.name:
                # This RPC carries a batch of the messages that `Context.send` has addressed to one actor.
                class_name, key = frame[3:5]
                for _, _, method, _ in frame[7]:
                    self._check_message(caller, class_name, key, method)
        except NotAllowed as error:
            self._refuse(frame, caller, link.incoming.asker(link, frame), error)
            return False
        return True

    def _forwarded_caller(self, asker: ErrorReplyTarget) -> Identity:
        """Return the identity of the node that has made a forwarded ask. `asker` is the link to that node."""
        verified: Identity | None = getattr(asker, "identity", None)
        if verified is not None:
            return verified
        # That node has not connected yet. Its id is its certificate's name plus a suffix, and the view has its key.
        member = self._link.incoming.host.members.get(asker.peer)
        if member is None or self._peer.name == "*":  # with the name "*", certificates do not tell nodes apart
            return self._peer
        certificate_name = member.id.rpartition(".")[0] or member.id
        return replace(self._peer, name=certificate_name, key=member.key)

    def _forwarded_teller(self, packed: bytes) -> Identity:
        """Return the identity of the node that has told a forwarded message.

        If that is this node, the forwarder stands in for it: as with asks, the hook never sees its own node.
        """
        teller = replace(self._seals.caller(packed), role=NODE)
        return self._peer if teller.speaks_for(self._link.node_id) else teller

    def _check_message(self, caller: Identity, class_name: str, key: Any, method: str) -> None:
        """Raise `NotAllowed` unless `caller` may send this message."""
        self._guard.admit(caller, class_name, key, method)

    def _refuse(self, frame: list[Any], caller: Identity, asker: ErrorReplyTarget, error: NotAllowed) -> None:
        """Return a refused message's credit to the peer, and send the error to `asker`, who waits for the reply."""
        link = self._link
        code = frame[0]
        self._guard.record_refusal(caller, error)
        if code == wire.SYSTEM:  # an RPC has used no credit
            asker.fail(frame[1], error)
        elif code == wire.FOR_CLIENT:
            _, number, class_name, _, key = frame[:5]
            link.grant(unknown_messages(class_name, "?"), key, 1)
            asker.refuse(number, self._seals.error(error))
        elif code in _ASKS:
            _, number, handler_number, key = frame[:4]
            _, message = link.messages[handler_number]
            link.grant(message, key, 1)
            asker.fail(number, error)
        else:  # a tell, which the peer records as a dead letter
            _, handler_number, key = frame[:3]
            _, message = link.messages[handler_number]
            link.grant(message, key, 1)
            link.report_dropped(message, key, error)


class LimitedFilter(HookFilter):
    """Confines a limited node to what its certificate allows, and then asks the hook, if there is one."""

    def _may_pass_undecodable(self, frame: list[Any]) -> bool:
        """Drop an undecodable answer to a call that was not sent to this peer, which would otherwise fail that call."""
        return frame[0] not in _ANSWERS or self._is_expected_answer(frame)

    def _is_expected_answer(self, frame: list[Any]) -> bool:
        """Return whether an answer belongs to a call that was sent to this peer."""
        call = self._link.router.calls.get(frame[1])
        return call is not None and call.link is self._link

    def _is_allowed(self, frame: list[Any]) -> bool:
        """Return whether a frame is allowed, after removing from it what a limited node must not claim.

        Raises:
            CodecError: If the peer sends the code of a class. This ends the connection.
        """
        link = self._link
        code = frame[0]
        if code in _ANSWERS:
            return self._is_expected_answer(frame)
        if code == wire.SYSTEM:
            return self._is_rpc_allowed(frame)
        if code == wire.DEFINE and frame[5] is not None:  # the class's code
            raise CodecError(
                f"{self._credential_name} is limited, and sent a class by value: "
                "define the class in a module that both nodes import"
            )
        if code == wire.FOR_CLIENT:  # it could name any client
            why = f"{self._credential_name} is limited: it may not {_CALL_FOR_CLIENTS}"
            self._refuse(frame, self._peer, link, NotAllowed(why))
            return False
        if code == wire.TELL_X:
            del frame[5:]  # the teller: it could name any, so it answers itself for what it forwards
        if code == wire.REQUEST_X:
            options = frame[_OPTIONS]
            if options[_ORIGIN] not in (None, link.peer):
                link.log.warning("a limited node may not forward another node's call")
                return False
            if options[_IDEMPOTENCY_KEY] is not None:
                # With a prefix, it cannot read the replies that are cached for other callers.
                options[_IDEMPOTENCY_KEY] = f"node {self._peer.name}: {options[_IDEMPOTENCY_KEY]}"
                self._drop_foreign_step(options)
        return super()._is_allowed(frame)

    def _drop_foreign_step(self, options: list[Any]) -> None:
        """Remove the description of a workflow's step from an ask, if no workflow can have moved to the peer.

        With it, an ask finds what that step has begun from another node, despite the prefix of its key.
        """
        peer = self._link.incoming.host.members.get(self._link.peer)
        if peer is not None and peer.hosts:
            return
        match options[_CHAIN]:
            case [[kind, *_]] if kind == STEP_ASK:
                options[_CHAIN] = [[STEP_ASK, [], 0, 0]]
            case _:
                pass

    def _is_rpc_allowed(self, frame: list[Any]) -> bool:
        """Allow only the RPC methods that are open to limited nodes, and answer any other with an error."""
        number, method = frame[1:3]
        if type(method) is str and method in self._guard.open_rpc_methods:
            frame.insert(3, self._link)  # as the first argument, so that the handler can check the caller's rights
            return True
        what = _CALL_FOR_CLIENTS if method == rpc.QUERY_FOR.name else f"{method} actors"
        self._link.fail(number, NotAllowed(f"{self._credential_name} is limited: it may not {what}"))
        return False

    def _check_message(self, caller: Identity, class_name: str, key: Any, method: str) -> None:
        """Raise `NotAllowed` unless the peer's patterns and the hook allow a message. Built-in actors are closed."""
        if class_name.startswith(BUILT_IN):
            raise NotAllowed(
                f"{self._credential_name} is limited: it may not use locks, topics or other shared objects. "
                "Call an actor on a full member that uses them"
            )
        handler, _ = split_operation(method)  # an operation of a run's handle counts as a call of its handler
        check_allowed(self._peer, class_name, handler)
        super()._check_message(caller, class_name, key, method)

    @property
    def _credential_name(self) -> str:
        return f"the credential of {self._peer.role} {self._peer.name}"
