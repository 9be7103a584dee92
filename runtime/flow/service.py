"""`Service`: what runs on top of a node's actors, and follows the node's life. `node.services` lists them."""

from collections.abc import Awaitable, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ...discovery.member import View


class Service:
    """The events of one instance, in the order in which they come. By default a service ignores them."""

    def view_changed(self, view: View) -> None:
        """Follow a new view, after routes, actors and supervisors have."""

    def fenced(self) -> None:
        """React to this node being declared lost, after its actors have stopped and before it serves again."""

    async def prepare_to_leave(self, max_wait: float) -> None:
        """Finish what needs this node's actors within `max_wait` seconds, before the others hear that it leaves."""

    def drain(self, max_wait: float, actors: Awaitable[object]) -> Awaitable[object]:
        """Return what drains this service together with `actors`, which drains the actors and the later services."""
        return actors

    async def leave(self, max_wait: float) -> None:
        """Finish up within `max_wait` seconds. The actors are handed over, and the other members can be reached."""

    async def stop(self, why: str) -> None:
        """Fail everything that still waits. Also called if the node could not start."""

    def stats(self) -> Mapping[str, int | float]:
        """Return what this service adds to `Node.stats`."""
        return {}
