"""`LocalSink`: delivers replies to callers on this node."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ringcast.clock import boot_time
from ringcast.errors import CodecError

from ..links.calls import SCALARS, unencodable_reply

if TYPE_CHECKING:
    from .router import Router


class LocalSink:
    """The sink for replies to local callers. Holds replies while the node has no lease (see `LeaseWatch`)."""

    def __init__(self, router: Router, peer: str) -> None:
        """Create the sink. `peer` is the id of this node."""
        self._router = router
        self._calls = router.calls
        self._gate = router.gate
        self._held: list[tuple[Callable[[int, Any], None], int, Any]] = []
        self.peer = peer

    def reply(self, number: int, value: Any) -> None:
        """Resolve the caller's future with an isolated copy."""
        if boot_time() >= self._gate.until:
            self._hold(self.reply, number, value)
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
        """Fail the caller."""
        call = self._router.calls.pop(number, None)
        if call is not None:
            call.fail(self._router.localize(error))

    def refuse(self, number: int, error: list[Any]) -> None:
        """Fail the caller with an error in wire format."""
        call = self._router.calls.pop(number, None)
        if call is not None:
            call.refuse(error, None)

    def item(self, number: int, value: Any) -> None:
        """Hand an isolated item to the reader."""
        if boot_time() >= self._gate.until:
            self._hold(self.item, number, value)
            return
        call = self._router.calls.get(number)
        if call is not None and (stream := call.reader()) is not None:
            call.source = None
            stream.feed(self._router.isolate(value))

    def end(self, number: int) -> None:
        """End the reader's stream."""
        if boot_time() >= self._gate.until:
            self._hold(self._end, number, None)
            return
        call = self._router.calls.pop(number, None)
        if call is not None and (stream := call.reader()) is not None:
            stream.end()

    def _end(self, number: int, _: None) -> None:
        self.end(number)

    def _hold(self, deliver: Callable[[int, Any], None], number: int, value: Any) -> None:
        """Hold a copy of a reply until the lease is regained."""
        try:
            if type(value) not in SCALARS:
                value = self._router.isolate(value)
        except CodecError as error:
            self.fail(number, unencodable_reply(None, None, self.peer, error))
            return
        self._held.append((deliver, number, value))
        if not self._router.lease_watch.hold(self):
            self.give_up()

    def resume(self) -> None:
        """Deliver the held replies after the lease is regained."""
        held, self._held = self._held, []
        for deliver, number, value in held:
            deliver(number, value)

    def give_up(self) -> None:
        """Fail the callers of the held replies after the lease is lost."""
        held, self._held = self._held, []
        router = self._router
        for _, number, _ in held:
            call = router.calls.get(number)
            if call is not None:
                self.fail(number, call.blamed(router.lease_watch.suppressed()))
                router.local.stop_stream(self, number)
