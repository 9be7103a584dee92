"""Finds the field ``task`` in the stored call of a job; see `actors.task_calls`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringcast.errors import CodecError

from .....actors.task_calls import is_task_queue, task_field

if TYPE_CHECKING:
    from ....codec.codec import Codec


def stored_task_field(cls: type, call: bytes | None, codec: Codec) -> dict[str, str]:
    """Return `task_field` for an encoded call. A call that is missing or damaged gives nothing."""
    if not call or not is_task_queue(cls):
        return {}
    try:
        args, *_ = codec.unpack_stored(call)
        return task_field(cls, args)
    except CodecError, TypeError, ValueError:
        return {}
