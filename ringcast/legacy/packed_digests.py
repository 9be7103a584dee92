"""Releases up to 0.5 stored the digest of a call's arguments as they were packed, and no canonical one.

Another process packs equal sets differently, so its retry does not match that digest. A live run still has its call.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ..runtime.codec.codec import Codec


def digest_of_stored_call(codec: Codec, call: bytes) -> bytes:
    """Return today's digest of the arguments in a run's stored call."""
    args, kwargs, *_ = codec.unpack_stored(call, spare=lambda parts: parts)
    arguments: list[Any] = [list(args), kwargs or {}]
    return codec.digest(arguments)
