"""Knocks: sealed datagrams that carry only a token and test whether UDP gets through.

`ringcast doctor` sends a knock to a node, asks over TCP whether it arrived, and requests a knock in return. This tests
each direction separately. Sealing a knock requires the cluster secret. A knock never reaches the membership protocol
and never triggers a UDP reply; the node only remembers its token for a while.
"""

TOKEN_BYTES = 16
_MARK = b"\xc1knock"
"""Prefix of a knock. No message starts with it, because 0xc1 is not a valid msgpack type."""

_KEPT = 64
"""Number of most recent tokens to remember."""


def knock(token: bytes) -> bytes:
    """Return the plaintext of a knock. `token` is `TOKEN_BYTES` random bytes."""
    assert len(token) == TOKEN_BYTES, "a token has TOKEN_BYTES bytes"
    return _MARK + token


def token_in(data: bytes) -> bytes | None:
    """Return the token of a knock, or None if the opened datagram is something else."""
    is_knock = data.startswith(_MARK) and len(data) == len(_MARK) + TOKEN_BYTES
    return data[len(_MARK) :] if is_knock else None


def knocker(token: bytes) -> tuple[str, int]:
    """Return the recipient identity for sealing a return knock, which only the token's holder can then open."""
    return token.hex(), 0


class Knocks:
    """The tokens of recently received knocks. Lookups are thread-safe."""

    def __init__(self) -> None:
        self._tokens: dict[bytes, None] = {}

    def __contains__(self, token: object) -> bool:
        """Return whether a knock with this token was received."""
        return token in self._tokens

    def hear(self, token: bytes) -> None:
        """Remember the token of a received knock."""
        self._tokens[token] = None
        if len(self._tokens) > _KEPT:
            del self._tokens[next(iter(self._tokens))]
