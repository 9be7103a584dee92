"""The messages between a worker's `WorkerLine` and its node's `WorkerCalls`, and their frames on the socket.

The application's code shares the process with that socket, and may write to it by mistake, as through a stale file
descriptor. A frame therefore has a mark and a checksum, so that the node never unpickles or waits for such bytes.
"""

import pickle
import struct
import zlib
from typing import Any

from ringcast.errors import CodecError

from ..packing.packer import Packer
from ..payloads import FILE_BYTES, Payload, handles_in
from .node_line import Operation

# The kinds of requests. The first two carry an operation, and get exactly one reply.
FROM_MAIN_THREAD = 1
FROM_OTHER_THREAD = 2
FORGET = 3
"""The worker no longer waits for an operation, or has loaded the file of its reply."""
CLOSE_STREAM = 4

CallRequest = tuple[int, int, Payload]
"""A kind, the number of an operation or of a stream, and the packed operation or None."""

CallReply = tuple[int, bool, Payload]
"""The operation's number, whether it has failed, and the packed result or exception."""

REQUEST_BYTES_MAX = 2 * FILE_BYTES
"""No request is longer, because a large operation goes through a file."""

_MARK = b"\xc0rc\xfe"
_HEADER = struct.Struct("<4sQI")
"""The mark, the length of the pickled message, and its CRC-32."""


class BrokenFrame(Exception):
    """The bytes on a socket are not a frame."""


def frame_of(message: CallRequest | CallReply) -> bytes:
    """Return the bytes to send for a message."""
    body = pickle.dumps(message, 5)
    return _HEADER.pack(_MARK, len(body), zlib.crc32(body)) + body


def take_message(received: bytearray, bytes_max: float) -> Any:
    """Remove the first frame from a buffer, and return its message. Return None if it is not complete yet.

    Raises:
        BrokenFrame: If the buffer begins with something else, or with a message that is longer than `bytes_max`.
    """
    if len(received) < _HEADER.size:
        return None
    mark, length, checksum = _HEADER.unpack_from(received)
    if mark != _MARK or length > bytes_max:
        raise BrokenFrame
    end = _HEADER.size + length
    if len(received) < end:
        return None
    body = received[_HEADER.size : end]
    if zlib.crc32(body) != checksum:
        raise BrokenFrame
    del received[:end]
    return pickle.loads(body)


def pack_operation(packer: Packer, operation: Operation) -> Payload:
    """Copy an operation, or raise `CodecError`."""
    try:
        return packer.dump(operation, is_result=True).payload
    except CodecError as error:
        if isinstance(error.__cause__, MemoryError):  # The argument is not at fault, and a job may be tried again.
            raise error.__cause__ from None
        name = operation[3]
        what = f"{name} was not called, because an argument cannot be sent to the node: {error.__cause__ or error}"
        raise CodecError(what) from error


def has_file(reply: CallReply) -> bool:
    """Return whether a reply has a file, which the node counts until the worker sends `FORGET`."""
    return bool(handles_in(reply[2]))


def outcome_of(packer: Packer, reply: CallReply) -> Any:
    """Return the result in a reply, or raise its exception."""
    _, has_failed, payload = reply
    if has_failed:
        raise packer.load_error(payload)
    return packer.load(payload)
