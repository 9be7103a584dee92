"""`RunAdmission`: checks that a call of a workflow can become a new run, and encodes the call for the store."""

from dataclasses import astuple
from typing import TYPE_CHECKING

from ringcast.errors import CodecError, MailboxFull, WrongArguments

from .....actors.signatures import why_not_bound
from ....activation.context.activation_context import caller_of
from ....codec.call_stamp import CallStamp

if TYPE_CHECKING:
    from ....activation.messages.envelope import Envelope
    from ...turn.cell import TransactionalCell
    from ..lifecycle.run_table import RunTable

RUNS_MAX = 10_000
"""The most runs of one actor. While it is active, all of them are in memory."""

BYTES_MAX = 64 << 20
"""The bytes of the arguments of an actor's runs beyond which clients are refused, unless single calls may be large."""


class RunAdmission:
    """Applies the limits on the runs of one activation."""

    def __init__(self, cell: TransactionalCell, table: RunTable) -> None:
        self._cell = cell
        self._table = table
        self._has_warned_of_size = False

    def encode_call(self, envelope: Envelope) -> bytes:
        """Return what is stored of a new run's call: its arguments, its trace, and the client that has made it.

        Raises:
            WrongArguments: If the arguments do not fit the handler, or cannot be stored.
            MailboxFull: If the actor has no room for another run.
        """
        cell = self._cell
        handler = envelope.message
        codec = cell.store.codec
        args = envelope.args
        kwargs = envelope.kwargs or {}
        name = f"{cell.name}.{handler.name}"

        # The handler is called only after the run is saved, which would be too late to tell the caller of this.
        mismatch = None if handler.function is None else why_not_bound(handler.function, len(args), *kwargs)
        if mismatch:
            raise cell.error(WrongArguments, handler, f"{name}: {mismatch}")
        if len(self._table) >= RUNS_MAX:
            what = (
                f"{name} was not begun: the actor has {RUNS_MAX:,} runs, which is the limit; "
                "spread the runs over more keys"
            )
            raise cell.error(MailboxFull, handler, what)
        # A very long key is only hashed into the row's name, so no node could tell which actor to wake for the run.
        if not self._table and not cell.store.is_readable(cell.row.name):
            raise cell.error(
                WrongArguments, handler, f"{name}: its key is too long for workflows; use a shorter key, such as a hash"
            )

        # This is the identity of a client or an HTTP user, and None for a call from a node of the cluster.
        client = caller_of(envelope)
        stamped = CallStamp.of(handler.function).stamped(args, kwargs)
        try:
            call = codec.pack([list(args), stamped, envelope.trace, client and astuple(client)])
        except CodecError:
            what = f"{name} was not begun, because its call cannot be stored: {codec.explain_arguments(args, kwargs)}"
            raise cell.error(WrongArguments, handler, what) from None
        most = cell.store.max_state_bytes
        if len(call) > most:
            size = f"its arguments take {len(call)} bytes, but the limit is NodeConfig(max_state_bytes={most})"
            raise cell.error(
                WrongArguments, handler, f"{name} was not begun: {size}; store the data elsewhere and pass a reference"
            )

        # The arguments of all the actor's runs together have a limit too. The first run always fits.
        if self._table and self._table.call_bytes + len(call) > max(BYTES_MAX, 8 * most):
            if client is not None:
                size = f"the arguments of the actor's runs take {self._table.call_bytes:,} bytes"
                what = f"{name} was not begun: {size}, and there is no more room; try later, or use more actors"
                raise cell.error(MailboxFull, handler, what)
            # A member's tell that was refused here would be lost.
            self._warn_of_size()
        return call

    def _warn_of_size(self) -> None:
        """Log, once for each activation, that the arguments of the actor's runs are beyond the limit for clients."""
        if not self._has_warned_of_size:
            self._has_warned_of_size = True
            self._cell.host.log.warning(
                "the arguments of an actor's runs take much memory",
                actor=self._cell.name,
                bytes=self._table.call_bytes,
                advice="use more actors, or pass a reference to the data; calls of clients are refused meanwhile",
            )
