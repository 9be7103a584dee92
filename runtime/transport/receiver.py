"""The interface that a connection needs from the link above it."""

from collections.abc import Iterable
from typing import Any, Protocol

from ..codec.codec import Codec
from ..flow.in_flight import PeerAccount
from .turn_effects import Effect


class Receiver(Protocol):
    """Consumes a connection's frames, and decides when the connection may send."""

    account: PeerAccount
    codec: Codec
    is_held: bool
    """Whether new messages to the peer are held back."""

    @property
    def stall_seconds(self) -> float:
        """How long the peer may pause in the middle of a frame, if longer than its limits allow."""
        ...

    @property
    def busy_seconds(self) -> float:
        """How long the peer may be too busy to read."""
        ...

    def begin_read(self) -> None:
        """Mark the start of a read."""

    def end_read(self) -> None:
        """Mark the end of a read."""

    def receive(self, frames: Iterable[list[Any]]) -> None:
        """Handle the frames of one batch. `codec.failure` was reset before the first was decoded."""

    def receive_bulk(self, head: bytes, buffers: list[bytes]) -> None:
        """Handle a complete large message: a packed frame and its buffers."""

    def send_control(self, frame: list[Any]) -> None:
        """Send a control frame, such as an acknowledgement."""

    def hold_back(self, holder: str, held: bool) -> None:
        """Start or stop holding back new messages on behalf of `holder`."""

    def fall_behind(self, is_behind: bool) -> None:
        """Note that more replies than the limit wait for the peer, or that it has caught up."""

    def may_write(self) -> bool:
        """Return whether the node's lease allows sending now."""
        ...

    def dropped(self, effect: Effect) -> None:
        """Handle a large message that was dropped because the lease is lost."""
