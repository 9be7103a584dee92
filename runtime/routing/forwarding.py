"""`Onward`: a message that waited here, or arrived here, and goes on to the actor's new owner.

It is packed when it leaves, and not before: what may travel is agreed with each peer when the connection begins
(pickles, the largest message), and while there is none nobody knows it. A message that cannot go on costs its
sender an error, and nobody else anything: those behind it follow, and the actor's key is free for its new owner.
"""

from __future__ import annotations

import math
from time import monotonic
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError

from ...actors.ref import display
from ..activation.envelope import Envelope
from ..activation.streams import StreamDeadline
from ..links.calls import Parcel
from ..links.sealed_calls import PASSING, SealedReplies
from ..transport import frames as wire

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..activation.kinds import Kind
    from ..links.link import Link


class Onward(Parcel):
    """One such message: a parcel whose `frame` and `buffers` are made when they are first looked at."""

    __slots__ = ("_host", "_link", "envelope", "hops", "key", "kind", "once")

    def __init__(
        self, host: Host, link: Link, kind: Kind, key: Any, envelope: Envelope, hops: int, once: str | None
    ) -> None:
        """Be for the actor with that `key`, at the other end of the `link`.

        Args:
            host: Of this node.
            link: Up, or not yet.
            kind: The actor's class.
            key: The actor's.
            envelope: The message.
            hops: How often it has been sent on, this time included.
            once: Its idempotency key.
        """
        # Not the parcel's own `__init__`: it would set the frame.
        self.message = PASSING if isinstance(envelope[3], SealedReplies) else envelope[0]
        self.number = 0
        self.taken = None
        self.is_sent = self.is_again = self.is_nested = False
        self.limit = None
        self.kind = kind
        self.key = key
        self.envelope = envelope
        self.hops = hops
        self.once = once
        self._host = host
        self._link = link

    def __getattr__(self, name: str) -> Any:
        """Pack the message: its frame is wanted, and has not been made."""
        if name not in ("frame", "buffers"):
            raise AttributeError(name)
        if not self.pack():
            # Whoever empties a backlog sends what it finds: credit for no message changes nothing at the peer.
            self.frame, self.buffers = self._link.pack([wire.GRANT, self.message.number, self.key, 0]), None
        return getattr(self, name)

    def pack(self) -> bool:
        """Make the frame as the peer takes it; return False if there can be none, and whoever sent it has been told."""
        link = self._link
        try:
            self.frame, self.buffers = link.pack_parts(self._head())
            error = link.too_large(self.size) if self.is_large and link.is_up else None
        except Exception as refused:  # it may be the user's code that raises, in a `__reduce__` for example
            error = refused if isinstance(refused, CodecError) else CodecError(f"{type(refused).__name__}: {refused}")
        if error is None:
            return True
        message, name = self.envelope[0], display(self.kind.name, self.key)
        self.fail(
            CodecError(
                f"{name}.{message.name} was not begun: the actor has moved from node {self._host.node_id} to node "
                f"{link.peer}, and the message cannot travel there: {error}"
            )
        )
        return False

    def fail(self, error: Exception) -> None:
        """Answer the message with an error; what was told is a dead letter."""
        message, sink, number = self.envelope[0], self.envelope[3], self.envelope[4]
        if sink is not None:
            sink.fail(number, error)
        else:
            self._host.dead.add(display(self.kind.name, self.key), message.name, str(error))

    def _head(self) -> list[Any]:
        """Return the frame, unpacked."""
        message, args, kwargs, sink, number, deadline, chain, trace = self.envelope
        view, key, hops = self._host.view_number, self.key, self.hops
        ttl: int | None
        if isinstance(deadline, StreamDeadline):
            ttl = int(deadline.limit * 1000)
        else:
            ttl = None if deadline == math.inf else max(int((deadline - monotonic()) * 1000), 0)
        if sink is None:
            return [wire.TELL_X, message.number, key, view, [list(args), kwargs or {}, ttl, trace, hops]]
        if isinstance(sink, SealedReplies):
            sealed = args if type(args) is bytes else sink.seals.seal([list(args), kwargs or {}])
            meta = [sealed, sink.packed, sink.is_told, trace, sink.peer, hops, self.once]
            return [wire.FOR_CLIENT, number, self.kind.name, message.name, key, ttl, view, meta]
        meta = [list(args), kwargs or {}, [list(entry) for entry in chain], trace, sink.peer, hops, self.once]
        return [wire.REQUEST_X, number, message.number, key, ttl, view, meta]
