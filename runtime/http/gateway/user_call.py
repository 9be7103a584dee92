"""`UserCall`: a pending call that a node makes for an HTTP user. Its replies arrive sealed, as a client's do."""

import asyncio
from typing import Any

from ringcast.errors import CodecError

from ...codec.codec import Codec
from ...codec.exceptions import error_from_wire
from ...links.calls import OutstandingCall, StreamConsumer, unencodable_reply
from ...routing.router import Router


class UserCall(OutstandingCall):
    """An ask, tell or stream. It completes when the handler ends, also for a tell or a stream."""

    __slots__ = ("_codec", "_is_told", "_router", "receipt", "stream")

    def __init__(self, router: Router, codec: Codec, *, is_told: bool) -> None:
        """Take the next call number."""
        super().__init__(loop=router.loop)
        self.number = router.number = router.number + 1
        self._router = router
        self._codec = codec
        self._is_told = is_told
        self.receipt = _Receipt(loop=router.loop)
        self.receipt.router = router
        self.receipt.number = self.number
        self.stream: StreamConsumer | None = None
        self.outbound = None

    @property
    def is_told(self) -> bool:
        """See `OutstandingCall.is_told`."""
        return self._is_told

    @property
    def accepted(self) -> asyncio.Future[None]:
        """The future that completes when the message has been queued, sent or refused."""
        return self.receipt

    def set_result(self, result: Any) -> None:
        """Complete with a sealed reply."""
        try:
            super().set_result(self._codec.unpack(result))
        except CodecError as error:
            self._undecodable(error)
        self._complete_receipt()

    def refuse(self, wire: list[Any], link: object) -> None:
        """Fail with a sealed error."""
        self.fail(error_from_wire(wire, self._codec))

    def fail(self, error: BaseException) -> None:
        """Fail the call, and wake the tasks that wait for its acceptance or its items."""
        super().fail(error)
        self._complete_receipt()
        if self.stream is not None:
            self.stream.fail(error)

    def reader(self) -> StreamConsumer | None:
        """Return the call itself, which unseals the items, if it is a stream."""
        return None if self.stream is None else self

    def feed(self, item: Any) -> None:
        """Pass on a sealed item."""
        try:
            if self.stream is not None and not self.done():
                self.stream.feed(self._codec.unpack(item))
        except CodecError as error:
            self._undecodable(error)
            self._router.abandon_later(self.number, None)

    def end(self) -> None:
        """Pass on the end of the stream."""
        if self.stream is not None and not self.done():
            super().set_result(None)
            self.stream.end()

    def _complete_receipt(self) -> None:
        if not self.receipt.done():  # refused, or forwarded by this node without being queued here
            self.receipt.set_result(None)

    def _undecodable(self, error: CodecError) -> None:
        self.fail(unencodable_reply(self.route.name, self.message.name, self._router.node_id, error))


class _Receipt(asyncio.Future[None]):
    """Completed by the mailbox or the route. A refusal becomes the failure of the call."""

    router: Router
    number: int
    is_accepted = False

    def set_result(self, result: None) -> None:
        super().set_result(result)
        if (call := self.router.calls.get(self.number)) is not None and not call.done():
            self.is_accepted = True
            if call.link is not None:
                call.link = call.route.link  # the owner may have changed while the message waited

    def set_exception(self, exception: type[BaseException] | BaseException) -> None:
        assert isinstance(exception, BaseException)
        self.router.reply_to.fail(self.number, exception)
        if not self.done():
            self.set_result(None)
