"""Which calls are sent again after their connection or their node is lost, and how they return to their route."""

from __future__ import annotations

from ..links.calls import Call, Parcel
from ..transport.frames import REQUEST_X
from ..transport.turn_effects import outline


def may_run_again(call: Call) -> bool:
    """Return whether a call is safe to resend: read-only, or durable with an idempotency key."""
    message, sent = call.message, call.parcel
    if sent is None or message.streams:
        return False
    if message.options.read_only:
        return True
    if not message.is_transaction or not isinstance(sent, Parcel):
        return False
    code, *_, meta = outline(sent.frame)
    if code != REQUEST_X:
        return False
    *_, idempotency_key = meta
    return idempotency_key is not None


def queue_again(call: Call, *, is_ahead: bool) -> None:
    """Put a call that was sent back into its route's queue, at the front or at the end."""
    sent, route = call.parcel, call.route
    if isinstance(sent, Parcel):
        parcel = Parcel(call.message, call.number, sent.frame, sent.buffers, None)
        parcel.is_nested, parcel.limit = sent.is_nested, sent.limit
    else:
        assert sent is not None, "only a call to a peer is resent"
        parcel = Parcel(call.message, call.number, sent, None, None)
    parcel.repeats = call.repeats + 1
    call.parcel = parcel
    route.has_nested |= parcel.is_nested
    route.wait(parcel)
    if is_ahead:
        route.waiting.rotate()
