"""The channels that share a node's port, and their ALPN protocol names.

The first eight bytes of a connection name a channel in plaintext, which selects the handler. The TLS handshake must
then negotiate that channel's ALPN name, so an attacker cannot redirect a connection to another channel.
"""

from collections.abc import Mapping
from typing import Final

MEMBERSHIP: Final = b"M"
"""Joins, views and other membership messages that do not fit in a datagram."""
LINKS: Final = b"A"
"""Messages between actors of two nodes."""
CONTROL: Final = b"C"
"""Requests from the command line."""
CLIENTS: Final = b"L"
"""Calls from clients, which are not cluster members."""
WATCHDOG: Final = b"W"
"""Where a node's event loop is blocked, for commands and other members."""

ALPN: Final[Mapping[bytes, str]] = {
    MEMBERSHIP: "ringcast-membership/1",
    LINKS: "ringcast-link/1",
    CONTROL: "ringcast-control/1",
    CLIENTS: "ringcast-client/1",
    WATCHDOG: "ringcast-watchdog/1",
}
