"""Delivers the replies of this node's actors to callers on the same node.

A remote caller's reply target is the link to its node. This is the one for local callers. It behaves like the network
in two ways. The caller gets a copy of each mutable value. And a reply is delivered only while the node holds its lease,
because without it another node may already run the same actor.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast._timing.clock import boot_time
from ringcast.errors import CodecError

from ..links.calls import SCALARS, unencodable_reply

if TYPE_CHECKING:
    from .router import Router


class _HeldReply(NamedTuple):
    """A reply, a stream's item or its end, which waits for the lease."""

    deliver: Callable[[int, Any], None]
    number: int
    value: Any


class LocalReplyTarget:
    """The reply target for replies to local callers. Each method takes the number of the call that it answers.

    Attributes:
        peer: The id of the caller's node, which is this one.
    """

    def __init__(self, router: Router, peer: str) -> None:
        self.peer = peer
        self._router = router
        self._calls = router.calls
        self._gate = router.gate
        """Its `until` is the time at which the lease ends."""
        self._held: list[_HeldReply] = []

    def reply(self, number: int, value: Any) -> None:
        """Resolve the caller's future with a copy of `value`, unless the caller has stopped waiting."""
        if boot_time() >= self._gate.until:
            self._hold_for_lease(self.reply, number, value)
            return
        call = self._calls.pop(number, None)
        if call is None or call.done():
            return
        if type(value) not in SCALARS:
            try:
                value = self._router.isolate(value)
            except CodecError as error:
                call.fail(unencodable_reply(call.route.name, call.message.name, self.peer, error))
                return
        call.set_result(value)

    def fail(self, number: int, error: BaseException) -> None:
        """Raise an error in the caller, in the form that a remote caller would get. This needs no lease."""
        call = self._calls.pop(number, None)
        if call is not None:
            call.fail(self._router.localize(error))

    def refuse(self, number: int, error: list[Any]) -> None:
        """Fail the caller with an error in wire format. Only the calls that this node makes for clients get these."""
        call = self._calls.pop(number, None)
        if call is not None:
            call.refuse(error, None)

    def item(self, number: int, value: Any) -> None:
        """Give a copy of a stream's item to its reader."""
        if boot_time() >= self._gate.until:
            self._hold_for_lease(self.item, number, value)
            return
        call = self._calls.get(number)
        reader = None if call is None else call.reader()
        if call is not None and reader is not None:
            call.source = None  # so the reader asks this node for more items
            reader.feed(self._router.isolate(value))

    def end(self, number: int) -> None:
        """Tell a stream's reader that there are no more items."""
        if boot_time() >= self._gate.until:
            self._hold_for_lease(lambda number, _: self.end(number), number, None)
            return
        call = self._calls.pop(number, None)
        reader = None if call is None else call.reader()
        if reader is not None:
            reader.end()

    # ---- without a lease ---------------------------------------------------------------------------

    def _hold_for_lease(self, deliver: Callable[[int, Any], None], number: int, value: Any) -> None:
        """Keep a reply until the lease is regained or given up. It is copied now, since the actor may change it."""
        try:
            if type(value) not in SCALARS:
                value = self._router.isolate(value)
        except CodecError as error:
            self.fail(number, unencodable_reply(None, None, self.peer, error))
            return
        self._held.append(_HeldReply(deliver, number, value))
        may_be_regained = self._router.lease_watch.hold(self)  # which later calls `resume` or `give_up`
        if not may_be_regained:
            self.give_up()

    def resume(self) -> None:
        """Deliver the held replies, because the node has its lease again."""
        held = self._held
        self._held = []
        for reply in held:
            reply.deliver(reply.number, reply.value)

    def give_up(self) -> None:
        """Fail the callers of the held replies and stop their streams, because the lease is lost."""
        held = self._held
        self._held = []
        for reply in held:
            call = self._calls.get(reply.number)
            if call is not None:
                error = self._router.lease_watch.suppressed()
                # `blamed` adds the call's actor and method to the error.
                self.fail(reply.number, call.blamed(error))
                self._router.local.stop_stream(self, reply.number)
