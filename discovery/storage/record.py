"""The file format of the voter record: a 16-byte digest followed by one msgpack array.

The file is small and always written whole. A corrupt record is an error and is never treated as missing, because a
voter that has lost its votes must not vote again under the same id.
"""

from ..messages.effects import Record
from ..messages.fields import array_of, number_of
from ..messages.layouts import BALLOT, VIEW, VOTE, maybe
from .checked_files import pack_checked, unpack_checked

_VERSION = 1


def encode_record(record: Record) -> bytes:
    """Encode a voter record, including its digest."""
    fields = [
        _VERSION,
        record.incarnation,
        maybe(VIEW).write(record.view),
        maybe(BALLOT).write(record.promised),
        maybe(VOTE).write(record.vote),
    ]
    return pack_checked(fields)


def decode_record(data: bytes) -> Record:
    """Verify and decode a voter record.

    Raises:
        ValueError: If the data is corrupt or has another format version.
    """
    version, incarnation, view, promised, vote = array_of(unpack_checked(data, "the record of the voter"), 5)
    if version != _VERSION:
        raise ValueError(
            "another release of ringcast wrote this file: "
            f"the record of the voter has version {version}, and this is {_VERSION}"
        )
    return Record(number_of(incarnation), maybe(VIEW).read(view), maybe(BALLOT).read(promised), maybe(VOTE).read(vote))
