"""Pools: one ref to many identical actors."""

from dataclasses import dataclass
from typing import cast

from .placement import LeastLoaded, Placement
from .props import Props
from .shared import SharedAccess


@dataclass(frozen=True, slots=True)
class LeastBusy:
    """Route each call to the actor with the fewest unanswered calls of this node. While all are busy, calls wait."""


@dataclass(frozen=True, slots=True)
class RoundRobin:
    """Route calls to the actors in turn, however busy they are."""


class _DefaultSize(int):
    """Tells the default of ``size`` from the same number in a call."""


_DEFAULT_SIZE = _DefaultSize(4)


class PoolAccess(SharedAccess):
    """Provides `pool` to nodes."""

    __slots__ = ()

    async def pool[A](
        self,
        props: Props[A],
        *,
        size: int | tuple[int, int] = _DEFAULT_SIZE,
        per_node: int | None = None,
        name: str | None = None,
        on: Placement = LeastLoaded(),  # noqa: B008 (immutable)
        route: LeastBusy | RoundRobin = LeastBusy(),
    ) -> A:
        """Start identical actors under one supervisor, and return a ref that sends each message to one of them.

        Example::

            thumbs = await node.pool(props(Thumbnailer), size=(2, 20))
            await thumbs.make(path)
            await node.stop(thumbs)

        Args:
            props: The actors' class and constructor arguments.
            size: The number of actors, or the minimum and the maximum. One is added when calls have waited for a
                second, and one that was idle for a minute is stopped. The minimum is at most 100,000.
            per_node: Instead of `size`, the number of actors to keep on every node that hosts the class and has the
                `Labels` of `on`, as nodes come and go. With a `Device`, a node gets only as many as fit.
            name: A cluster-wide name. If a pool of this class and name exists, its ref is returned instead. It gets
                this call's arguments, size and options once no running process asks for its present ones. Without
                a name, the pool ends when this node leaves or is lost, unless the node has served.
            on: Where to run each actor. By default they are spread evenly, least loaded nodes first.
            route: How a calling node chooses the actor.

        Raises:
            ValueError: If `size`, `per_node` or `name` is invalid, or both of the first two are given.
            Unreachable: If no member can run the actors.
        """
        if isinstance(size, _DefaultSize):
            size = int(size)
        elif per_node is not None:
            raise ValueError("a pool takes either size= or per_node=, not both")
        return cast(A, await self._open("pool", props, size, name, on, route, per_node))
