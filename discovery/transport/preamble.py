"""The preamble: the first eight bytes of every TCP connection to a node, which select a channel.

A node listens on one port. A connection starts with the magic ``RCST``, a version, a channel and two zero bytes. The
channel determines which part of the node handles the connection. The listener reads nothing beyond the preamble, so the
handler can start TLS on the rest of the stream. The preamble is unauthenticated plaintext, but a TLS handshake for a
different channel fails (`security.channels`).
"""

PREAMBLE_BYTES = 8
_MAGIC = b"RCST\x01"


def preamble(channel: bytes) -> bytes:
    """Return the eight bytes that open a connection for the one-byte `channel`."""
    assert len(channel) == 1, "a channel is one byte"
    return _MAGIC + channel + b"\0\0"


def channel_of(data: bytes) -> bytes | None:
    """Return the channel in a preamble, or None if `data` is not a valid preamble."""
    channel = data[len(_MAGIC) : len(_MAGIC) + 1]
    return channel if channel and data == preamble(channel) else None
