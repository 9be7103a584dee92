"""The `Source` protocol for peer discovery, and `Seeds`, a source with a fixed list of addresses.

A source only supplies addresses; peers are authenticated when they are dialled. Sources run on the membership loop.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from ringcast.errors import ConfigError
from ringcast.security.redaction import shown_address

from ..transport.address import join_address, split_address


@dataclass(frozen=True, slots=True)
class Announcement:
    """The information that a source needs to announce a node.

    Attributes:
        tags: Discovery tags, which identify the cluster and its secret. The first is announced; all are searched for.
        node_id: The node's id. For logging only; it must not be announced.
        address: The address that other nodes connect to.
        is_loopback: Whether the node listens on loopback only, and so must not be announced to other machines.
        listens_on: IP address of the listening interface; None for all interfaces.
        is_detected: Whether the node listens on all interfaces and has no configured address, so that the address of
            any interface can be announced.
    """

    tags: tuple[str, ...]
    node_id: str
    address: str
    is_loopback: bool
    listens_on: str | None = None
    is_detected: bool = False


class Source(Protocol):
    """A discovery mechanism: announces this node and reports peer addresses, between `start` and `stop`."""

    @property
    def is_explicit(self) -> bool:
        """Whether the user listed the addresses. If so, finding another cluster's node there is an error."""
        ...

    async def start(
        self, announcement: Announcement, found: Callable[[str], None], gone: Callable[[str], None]
    ) -> None:
        """Start discovery, without waiting for a peer to be found.

        Args:
            announcement: The information to announce about this node.
            found: Call this on the current loop with each discovered address. Repeats are allowed.
            gone: Call this with each withdrawn address.
        """
        ...

    async def announce(self, announcement: Announcement) -> None:
        """Replace the announcement and search for its tags. Called when the secret or the address has changed."""
        ...

    async def stop(self) -> None:
        """Withdraw the announcement and stop all background work. May be called without `start`."""
        ...


class Seeds:
    """Discovery from a fixed list of addresses, such as `Seeds(["10.0.0.5:7400", "node2:7400"])`.

    The list may include the node itself, so all nodes can use the same list. An address that does not answer is retried
    indefinitely.
    """

    is_explicit = True

    def __init__(self, addresses: Sequence[str]) -> None:
        """Validate and store the ``"host:port"`` addresses.

        Raises:
            ConfigError: If `addresses` is not a list of such addresses.
        """
        takes = "Seeds takes a list of 'host:port', such as Seeds(['10.0.0.5:7400'])"
        if isinstance(addresses, str):
            raise ConfigError(f"{takes}, not the text {shown_address(addresses)!r}")
        read: list[str] = []
        for address in addresses:
            try:
                host, port = split_address(address)
            except (ValueError, TypeError, AttributeError) as error:
                raise ConfigError(f"{takes}: {error}") from error
            if port == 0:
                raise ConfigError(f"{takes}: {shown_address(address)!r} has no port to connect to")
            read.append(join_address(host, port))
        self._addresses = tuple(read)

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses in canonical form."""
        return self._addresses

    def __repr__(self) -> str:
        """Return the equivalent constructor call."""
        return f"Seeds({list(self._addresses)!r})"

    async def start(
        self, announcement: Announcement, found: Callable[[str], None], gone: Callable[[str], None]
    ) -> None:
        """Report each address once. The membership keeps redialling them."""
        for address in self._addresses:
            found(address)

    async def announce(self, announcement: Announcement) -> None:
        """Do nothing: a seed list announces nothing."""

    async def stop(self) -> None:
        """Do nothing: a seed list has no background work."""
