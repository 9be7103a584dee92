"""A call that a gateway makes on behalf of a client.

The call uses the node's own routes and credit, and its replies go back to the client still sealed. A tell is relayed
as a call too, so that the gateway can count all of a client's pending work. Its reply is discarded, and its failure
becomes a dead letter at the client, or on this node if the client cannot be told; see `notices`.
"""

import asyncio
from typing import TYPE_CHECKING, Any

from ringcast.errors import CallError, CodecError, StoreError

from ..links.calls import OutstandingCall, StreamConsumer

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..activation.messages.envelope import Envelope
    from .client_link import ClientLink


class Receipt(asyncio.Future[None]):
    """A future that returns the client's credit once its message has been accepted or refused."""

    def __init__(self, call: RelayedCall) -> None:
        """Create the receipt for `call`."""
        super().__init__(loop=call.get_loop())
        self._call: RelayedCall | None = call
        """None once the credit is returned, so that the two need no garbage collection."""

    def set_result(self, result: None) -> None:
        """Return the credit, at most once."""
        if (call := self._call) is not None and not self.done():
            self._call = None
            route = call.route
            super().set_result(result)
            call.client.grant_one(route.actor_class.name, route.key, route.node)

    def set_exception(self, exception: type[BaseException] | BaseException) -> None:
        """Return the credit and fail the refused call."""
        if (call := self._call) is None:  # it has ended while it waited
            return
        self.set_result(None)
        assert isinstance(exception, BaseException)
        call.fail(exception)
        call.client.abandon(call)  # no reply will come that takes it out of the router's calls


class RelayedCall(OutstandingCall):
    """A call that this node makes for a client. Its outcome is forwarded to the client."""

    __slots__ = ("asked", "client", "has_answer", "receipt", "size")

    client: ClientLink
    asked: int
    """The client's number for the call; 0 for a tell."""
    receipt: Receipt
    size: int
    """Bytes charged to the client's account: the arguments plus a fixed overhead."""
    has_answer: bool

    @property
    def is_answered(self) -> bool:
        """Whether the handler returned a value. A sealed exception cannot be told apart from other errors."""
        return self.has_answer

    @property
    def is_told(self) -> bool:
        return not self.asked

    def set_result(self, result: Any) -> None:
        """Forward the sealed reply."""
        self.has_answer = True
        if self._finish() and self.asked:
            self.client.spend_on(result)
            self.client.reply(self.asked, result)

    def refuse(self, wire: list[Any], link: object) -> None:
        """Forward a packed error; unchanged, unless it denies that an earlier attempt may have run."""
        if self.repeats and isinstance(error := self.client.seals.unpack_error(wire), CallError | StoreError):
            self.fail(error)
        else:
            self._refuse(wire)

    def fail(self, error: BaseException) -> None:
        """Seal and forward an error raised on this node."""
        self._refuse(self.client.seals.error(self._error_of_all_attempts(error)))

    def _refuse(self, error: list[Any]) -> None:
        client = self.client
        message = self.message
        if self._finish():
            if self.asked:
                client.refuse(self.asked, error)
            elif client.is_listening:
                client.report_failed_tell(message.class_name, message.name, self.route.key, str(error[1]))
            elif (
                client.client_listener.router.stopped is None or self.may_be_unsent
            ):  # else the actor's node handles it
                client.client_listener.host.dead.record(message, self.route.key, str(error[1]))

    def _finish(self) -> bool:
        """Mark the call as finished. Return False if it already was."""
        if self.done():
            return False
        super().set_result(None)
        self.client.over(self)
        return True

    @property
    def accepted(self) -> Receipt:
        """The future that completes when the message has been accepted."""
        return self.receipt

    def start_inline(self, cell: Cell, envelope: Envelope) -> bool:
        return self.client.start_inline(self, cell, envelope)

    def reader(self) -> StreamConsumer:
        """Return the call itself, which forwards stream items too."""
        return self

    def feed(self, item: Any) -> None:
        """Forward a stream item."""
        try:
            if self.asked:
                self.client.spend_on(item)
                self.client.item(self.asked, item)
        except CodecError as error:
            self.fail(error)
            self.client.abandon(self)

    def end(self) -> None:
        """Forward the end of a stream."""
        if self._finish() and self.asked:
            self.client.end(self.asked)
