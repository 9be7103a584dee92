"""Runs a call of a `background` handler that has an idempotency key, so that a retry gets its reply in any activation.

Such a handler is no transaction, so its reply cannot be saved with its changes, as in `keyed_calls`. It is saved in a
turn of its own, after the handler has returned. A call that is cut off before that runs again. The caller is answered
after the save, unless that is late: the actor's other turns may take any time, or even wait for this very reply.

The stored reply is looked up while the call is still at the head of the mailbox, so that no later message overtakes it.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

from ringcast.errors import ActorStopped, CodecError, StoreError

from ...activation.context.explicit_turn import ExplicitTurn
from ...activation.messages.envelope import Envelope
from ...activation.messages.idempotency import REPLY_TTL, IdempotentCall
from ...stores import Reply
from ..rows.row_names import reply_key
from .cell import TransactionalCell
from .keyed_calls import require_room_for_reply, stored_reply, stored_result
from .stored_errors import stored_error

SAVE_WAIT = 0.5
"""The most seconds that a reply waits to be saved. The activation's cache answers retries until it is."""


class KeyedBackgroundCall:
    """One such call.

    Attributes:
        reply_to: Takes the reply, and has the idempotency key and the digest of the arguments.
    """

    __slots__ = ("_cell", "_error", "_found", "reply_to")

    def __init__(self, cell: TransactionalCell, reply_to: IdempotentCall) -> None:
        self._cell = cell
        self.reply_to = reply_to
        self._found: tuple[Any] | None = None
        self._error: Exception | None = None

    async def look_up(self, envelope: Envelope) -> None:
        """Read the stored reply. An error is kept for `run`, which has a caller to give it to."""
        try:
            self._found = await stored_reply(self._cell, self.reply_to, envelope)
            if self._found is None:
                require_room_for_reply(self._cell, reply_key(envelope.message.name, self.reply_to.key), envelope)
        except Exception as error:
            self._error = error

    async def run(self, envelope: Envelope, run_handler: Callable[[Envelope], Awaitable[Any]]) -> Any:
        """Return the stored reply, or run the handler and store its reply."""
        if self._error is not None:
            try:
                raise self._error
            finally:
                self._error = None  # Its traceback refers to this object.
        if self._found is not None:
            return self._found[0]
        cell = self._cell
        method = envelope.message.name
        value = await run_handler(envelope)
        reply = self._encoded(method, value)
        with contextlib.suppress(CodecError):  # The reply target reports that.
            value = cell.host.codec.copy(value)  # It may be a part of the state, which other turns change meanwhile.
        await asyncio.wait([cell.host.background(self._save(method, reply))], timeout=SAVE_WAIT)
        return value

    async def _save(self, method: str, reply: Reply) -> None:
        cell = self._cell
        try:
            async with ExplicitTurn(cell):
                assert cell.transaction is not None
                cell.transaction.replies += (reply,)
        except (StoreError, ActorStopped) as error:
            # The work is done. An error would make the caller retry, and so repeat it for certain.
            event = "a background call's reply was not stored with its idempotency key"
            cell.host.log.warning(event, actor=cell.name, method=method, error=str(error))

    def _encoded(self, method: str, value: object) -> Reply:
        """Return the reply to store. For a result that cannot be stored, it is an error, so that no retry runs."""
        cell = self._cell
        key = self.reply_to.key
        arguments = self.reply_to.arguments
        most = cell.store.max_state_bytes
        try:
            reply = stored_result(cell, method, key, arguments, value, seconds=REPLY_TTL)
            if len(reply.reply) <= most:
                return reply
            why = f"it takes {len(reply.reply)} bytes, and the limit is NodeConfig(max_state_bytes={most})"
        except CodecError:
            why = str(cell.store.codec.explain(value, "result"))
        refusal = CodecError(
            f"{cell.name}.{method} has already run for this idempotency key, but its reply could not be stored: {why}"
        )
        stored = stored_error(refusal, cell.host.node_id, cell.store.codec, most)
        return stored_result(cell, method, key, arguments, None, stored, None, seconds=REPLY_TTL)
