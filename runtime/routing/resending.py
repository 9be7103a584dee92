"""Which calls are sent again after their connection or their node is lost, and how they return to their route."""

from __future__ import annotations

from typing import Any, cast

import msgpack

from ...actors.messages import TIMEOUT_MAX
from ..links.calls import OutboundMessage, OutstandingCall
from ..transport.frames import CALL, FOR_CLIENT, REQUEST, REQUEST_X, TELL, TELL_X
from ..transport.turn_effects import outline

_TTL_AT = {REQUEST: 4, REQUEST_X: 4, FOR_CLIENT: 5, CALL: 6}
"""The place of the time limit in each kind of frame."""

_VIEW_AT = {REQUEST: 5, REQUEST_X: 5, FOR_CLIENT: 6, TELL: 3, TELL_X: 3}
"""The place of the view number in each kind of frame that has one."""

_HEAD_BYTES = 1 << 16
"""The bytes at a frame's start that are searched for a field. Only a long key can push the field beyond them."""


def may_run_again(call: OutstandingCall) -> bool:
    """Return whether a call is safe to resend: read-only, or durable with an idempotency key."""
    message, sent = call.message, call.outbound
    if sent is None or message.streams or call.is_told:
        return False
    if message.options.read_only:
        return True
    if not message.is_transaction or not isinstance(sent, OutboundMessage):
        return False
    code, *_, meta = outline(sent.frame)
    if code != REQUEST_X:
        return False
    *_, idempotency_key = meta
    return idempotency_key is not None


def queue_again(call: OutstandingCall, *, is_ahead: bool) -> None:
    """Put a call that was sent back into its route's queue, at the front or at the end."""
    sent, route = call.outbound, call.route
    if isinstance(sent, OutboundMessage):
        outbound = OutboundMessage(call.message, call.number, sent.frame, sent.buffers, None)
        outbound.is_nested, outbound.limit = sent.is_nested, sent.limit
    else:
        assert sent is not None, "only a call to a peer is resent"
        outbound = OutboundMessage(call.message, call.number, sent, None, None)
    outbound.repeats = call.repeats + 1
    call.outbound = outbound
    route.has_nested |= outbound.is_nested
    route.wait(outbound)
    if is_ahead:
        route.waiting.rotate()


def with_time_left(frame: bytes, seconds: float) -> bytes:
    """Return a call's frame with another time limit, so that a repetition expires together with the first attempt."""
    if seconds > TIMEOUT_MAX:  # a client may name any limit, or none
        return frame
    return _with_field(frame, _TTL_AT, max(int(seconds * 1000), 1))


def with_view(frame: bytes, view: int) -> bytes:
    """Return a message's frame with another view number, so that its new owner waits for that view."""
    return _with_field(frame, _VIEW_AT, view)


def _with_field(frame: bytes, places: dict[int, int], value: int) -> bytes:
    packing = cast("Any", msgpack)
    head = packing.Unpacker(read_size=256)
    head.feed(frame[:_HEAD_BYTES])
    try:
        head.read_array_header()
        if (place := places.get(head.unpack())) is None:
            return frame
        for _ in range(place - 1):
            head.skip()
        start = head.tell()
        head.skip()
    except packing.OutOfData:
        return frame
    return type(frame)(b"".join((frame[:start], packing.packb(value), frame[head.tell() :])))
