"""`DeployedCode`: what a node needs from ``ringcast up --code``, which `cli.releases` implements."""

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from ringcast.security.identity import Identity


class DeployedCode(Protocol):
    """Decides whether the code of a node is current."""

    @property
    def feature(self) -> str:
        """The value of the feature `CODE` with which the node joins."""
        ...

    @property
    def waits_for(self) -> str:
        """What the node waits for while it may not host."""
        ...

    @property
    def withheld(self) -> frozenset[str]:
        """The classes that the node leaves to other members for now. `update_hosts` reports a change."""
        ...

    def may_host(self, incarnation: int) -> bool:
        """Return whether an incarnation of the node may announce its classes. `update_hosts` reports a change."""
        ...

    async def answer(self, request: dict[str, Any], asker: str, who: Identity | None) -> dict[str, Any]:
        """Answer the control request ``release``, from a peer that is not limited."""
        ...
