"""The form in which a borrower's requests and their answers travel. Nodes of the release before must read it too.

A request is the name of a store's method with its arguments. Records travel as tuples of their fields. An answer is
a pair of a result and a failure, one of which is None.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

import msgpack

from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, StoreError

from ....stores.interfaces import Loss, Reply, Write, loss_behind, loss_error

PART_BYTES: Final = 1 << 20
"""The most bytes of a message, unless one write is larger. A longer answer is fetched in parts."""

type Failure = tuple[str, bool, Loss | None]
"""An error's message, whether the request certainly had no effect, and how the store has lost data, if it has."""

type Answer = tuple[Any, Failure | None]


def part_bytes(max_message_bytes: int) -> int:
    """Return the size of a part for a node that accepts messages of this size."""
    return min(PART_BYTES, max_message_bytes // 2)


def pack(value: object) -> bytes:
    """Encode a request, or a list of answers. Text that is not valid UTF-8 is left for the store to refuse."""
    return cast("bytes", cast("Any", msgpack).packb(value, unicode_errors="surrogatepass"))


def unpack(data: bytes) -> Any:
    """Undo `pack`. Every sequence becomes a tuple."""
    return cast("Any", msgpack).unpackb(data, use_list=False, unicode_errors="surrogatepass")


def pack_request(method: str, args: Sequence[object], options: Mapping[str, object]) -> bytes:
    """Encode a call of a store's method."""
    return pack((method, args, options))


def fields_of_write(write: Write) -> Sequence[object]:
    """Return a write in the form that `pack` takes."""
    if not write.replies:
        return write
    replies = [(reply.key, reply.reply, reply.expires) for reply in write.replies]
    return write._replace(replies=cast("Any", replies))


def write_from(fields: Sequence[Any]) -> Write:
    """Undo `fields_of_write`."""
    write = Write(*fields)
    if not write.replies:
        return write
    return write._replace(replies=tuple(Reply(*reply) for reply in cast("Any", write.replies)))


def failure_of(error: Exception) -> Failure:
    """Return an error in the form that `pack` takes."""
    if isinstance(error, StoreError):
        return error.args[0], error.certainty is NOT_SENT, loss_behind(error)
    return repr(error), False, None


def error_from(failure: Failure, lender: str) -> StoreError:
    """Undo `failure_of`, and say on which node the store has failed."""
    text, had_no_effect, loss = failure
    what = f"on {lender}, {text}"
    if loss is not None:
        return loss_error(loss, what)
    return StoreError(what, certainty=NOT_SENT if had_no_effect else MAYBE_EXECUTED)
