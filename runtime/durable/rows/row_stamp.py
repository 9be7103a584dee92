"""Where the payload of a row has the `TypeStamp` under which its state was saved.

The stamp must be read with the state, at no further request, and older rows have none. The payload has no free part, so
the stamp is put where decoding loses it:

* Without reminders, their empty list is written as an empty `Counter`, whose unused option is the stamp.
* With reminders, the policy of the first is read with ``str()``. It is written as an exception with that text, and the
  stamp is one of its attributes.
* With reminders in pages, the list must stay one. The stamp is then inside the state, as in a collection's value (see
  `value_bytes`). A state that is a list or a scalar has no room, and no stamp.

The `CallStamp` of a reminder's arguments is another attribute of such an exception, in the reminder's own policy.

Rejected: comparing every state on load, or one digest of all types, which stop programs whose annotations were never
exact; an item beside the row, which costs a read at each activation and goes stale after a rollback.
"""

import functools
from typing import Any, cast

import msgpack

from ...codec import value_bytes
from ...codec.extensions import Code
from ...codec.unknown_fields import Undecoded

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

_POLICY = 3
"""The position of the policy among the parts of a reminder."""

_ATTRIBUTE = "types"
_ARGUMENTS_ATTRIBUTE = "argument_types"
_EXTENSION_MARKERS = frozenset(b"\xc7\xc8\xc9\xd4\xd5\xd6\xd7\xd8")


def stamp_as_reminders(stamp: bytes) -> bytes:
    """Return what stands in place of the empty list of reminders."""
    return _extension(Code.CONTAINER, ["Counter", {}, stamp])


def with_stamp_in_reminders(payload: bytes, reminders_start: int, stamp: bytes) -> bytes:
    """Put a stamp into a payload that has at least one reminder."""
    reader = _reader(payload[reminders_start:])
    reader.read_array_header()
    _skip_to_policy(reader)
    start = reminders_start + reader.tell()
    policy = _stamped_policy(reader.unpack(), stamp)
    return b"".join((payload[:start], policy, payload[reminders_start + reader.tell() :]))


@functools.lru_cache(maxsize=1024)
def _stamped_policy(policy: Any, stamp: bytes) -> bytes:
    """Add a stamp to a stored policy, which is a text or the extension from `policy_with_argument_stamp`."""
    attributes: dict[str, bytes] = {}
    if not isinstance(policy, str):
        _, ([policy], attributes) = _msgpack.unpackb(policy.data)
    return _extension(Code.EXCEPTION, _exception_parts(policy, attributes | {_ATTRIBUTE: stamp}))


def policy_with_argument_stamp(policy: str, stamp: bytes) -> object:
    """Return what to pack in place of a reminder's policy."""
    parts = _exception_parts(policy, {_ARGUMENTS_ATTRIBUTE: stamp})
    return Undecoded(Code.EXCEPTION.value, _msgpack.packb(parts), "")


def argument_stamp_in(policy: object) -> bytes:
    """Return the stamp of a reminder's arguments from its decoded policy, or no bytes if it has none."""
    return getattr(policy, _ARGUMENTS_ATTRIBUTE, b"")


def _exception_parts(policy: str, attributes: dict[str, bytes]) -> list[object]:
    return ["builtins:Exception", [[policy], attributes]]


def start_of_reminders(payload: bytes) -> int:
    """Return where the state ends in a well-formed payload of format 1."""
    return cast("int", _reader_at_reminders(payload).tell())


def stamp_of(payload: bytes) -> bytes | None:
    """Return the stamp in a well-formed payload of format 1, if it has one."""
    reader = _reader_at_reminders(payload)
    if payload[reader.tell()] in _EXTENSION_MARKERS:
        _, _, stamp = _msgpack.unpackb(reader.unpack().data)
        return cast("bytes", stamp)
    if reader.read_array_header():
        _skip_to_policy(reader)
        if payload[reader.tell()] in _EXTENSION_MARKERS:
            _, (_, attributes) = _msgpack.unpackb(reader.unpack().data)
            return cast("bytes | None", attributes.get(_ATTRIBUTE))
    return value_bytes.stamp_in(payload)


def _extension(code: Code, parts: list[object]) -> bytes:
    return cast("bytes", _msgpack.packb(_msgpack.ExtType(int(code), _msgpack.packb(parts))))


def _reader(data: bytes) -> Any:
    reader = _msgpack.Unpacker(max_buffer_size=len(data), read_size=len(data))
    reader.feed(data)
    return reader


def _reader_at_reminders(payload: bytes) -> Any:
    reader = _reader(payload)
    reader.read_array_header()
    reader.skip()  # the format
    reader.skip()  # the state
    return reader


def _skip_to_policy(reader: Any) -> None:
    reader.read_array_header()
    for _ in range(_POLICY):
        reader.skip()
