"""`ForwardedMessage`: a message that this node forwards to the actor's new owner.

The message is packed only when it is sent, because pickle support and the maximum size are negotiated per connection. A
message that cannot be forwarded fails alone: later messages follow, and the actor's handover is not blocked.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import CodecError

from ...actors.ref import display
from ..activation.messages.envelope import Envelope
from ..links.calls import BacklogMessage
from ..links.sealed_calls import CLIENT_CALL, SealedReplies
from ..transport import frames as wire

if TYPE_CHECKING:
    from ..activation.host_services import HostServices
    from ..activation.placement.hosted_classes import HostedClass
    from ..links.link import PeerLink


class ForwardedMessage(BacklogMessage):
    """A message to forward, whose `frame` and `buffers` are created on first access."""

    __slots__ = ("_host", "_link", "envelope", "hops", "once")

    def __init__(
        self,
        host: HostServices,
        link: PeerLink,
        kind: HostedClass,
        key: Any,
        envelope: Envelope,
        hops: int,
        once: str | None,
    ) -> None:
        """Wrap a message for forwarding.

        Args:
            host: This node's services.
            link: The link to the new owner, connected or not.
            kind: The actor's class.
            key: The actor's key.
            envelope: The message.
            hops: How often the message has been forwarded, including this time.
            once: The idempotency key, if any.
        """
        # `OutboundMessage.__init__` is skipped, because it would set `frame`.
        self.message = CLIENT_CALL if isinstance(envelope.sink, SealedReplies) else envelope.message
        self.number = self.repeats = 0
        self.taken = None
        self.is_sent = self.is_nested = False
        self.limit = None
        self.kind = kind
        self.key = key
        self.envelope = envelope
        self.hops = hops
        self.once = once
        self._host = host
        self._link = link

    def __getattr__(self, name: str) -> Any:
        """Pack the message on the first access to `frame` or `buffers`."""
        if name not in ("frame", "buffers"):
            raise AttributeError(name)
        if not self.pack():
            # The link sends every message in its backlog, so substitute a no-op: a grant of zero credit.
            self.frame, self.buffers = self._link.pack([wire.GRANT, self.message.number, self.key, 0]), None
        return getattr(self, name)

    @property
    def is_relayed_tell(self) -> bool:
        """See `BacklogMessage`."""
        return isinstance(sink := self.envelope.sink, SealedReplies) and sink.is_told

    def pack(self) -> bool:
        """Pack the frame for this peer. If that is impossible, fail the message and return False."""
        link = self._link
        try:
            self.frame, self.buffers = link.pack_parts(self._head())
            error = link.refusal(self, self.kind.name) if link.is_up else None
        except Exception as refused:  # application code, such as a `__reduce__`, may raise anything
            error = refused if isinstance(refused, CodecError) else CodecError(f"{type(refused).__name__}: {refused}")
        if error is None:
            return True
        message, name = self.envelope.message, display(self.kind.name, self.key)
        self.fail(
            CodecError(
                f"{name}.{message.name} was not begun: the actor has moved from node {self._host.node_id} to node "
                f"{link.peer}, and the message cannot travel there: {error}"
            )
        )
        return False

    def fail(self, error: Exception) -> None:
        """Send `error` to the caller, or record a dead letter for a tell."""
        self._host.refuse(self.envelope, self.key, error)

    def _head(self) -> list[Any]:
        """Return the frame, unpacked."""
        envelope = self.envelope
        message, sink, number, trace = envelope.message, envelope.sink, envelope.number, envelope.trace
        arguments, deadline = [list(envelope.args), envelope.kwargs or {}], envelope.deadline
        view, key, hops = self._host.view_number, self._host.kinds.wire_key(self.key), self.hops
        ttl: int | None
        if envelope.item_limit is not None:
            ttl = int(envelope.item_limit * 1000)
        else:
            ttl = None if deadline == math.inf else max(int((deadline - monotonic()) * 1000), 0)
        if sink is None:
            teller = [envelope.teller] if envelope.teller is not None and self._link.reads_tellers else []
            return [wire.TELL_X, message.number, key, view, [*arguments, ttl, trace, hops], *teller]
        if isinstance(sink, SealedReplies):
            sealed = sink.seals.seal(arguments) if envelope.sealed is None else envelope.sealed
            meta = [sealed, sink.packed, sink.is_told, trace, sink.peer, hops, self.once]
            return [wire.FOR_CLIENT, number, self.kind.name, message.name, key, ttl, view, meta]
        meta = [*arguments, [list(entry) for entry in envelope.chain], trace, sink.peer, hops, self.once]
        return [wire.REQUEST_X, number, message.number, key, ttl, view, meta]
