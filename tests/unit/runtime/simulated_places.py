"""The virtual-time counterpart of the `place` fixture, for tests of short timeouts and durations."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Coroutine
from typing import Any, cast

import pytest

from ringcast import NodeConfig
from ringcast.testing import cluster, simulated
from tests.unit.runtime.places import LOCAL, REMOTE, Place

AsyncTest = Callable[..., Coroutine[Any, Any, None]]


def in_virtual_time(*places: str, **config: Any) -> Callable[[AsyncTest], Callable[..., None]]:
    """Run a test on simulated nodes, in the calling node's process. Its first parameter receives the `Place`.

    Args:
        places: `LOCAL` or `REMOTE`. By default the test runs once with each.
        config: Fields of `NodeConfig`.
    """

    def decorate(test: AsyncTest) -> Callable[..., None]:
        @functools.wraps(test)
        async def run(where: str, **arguments: Any) -> None:
            async with cluster(1 if where == LOCAL else 2, config=NodeConfig(**config)) as nodes:
                caller, owner = nodes.nodes[-1], nodes.nodes[0]
                if caller is not owner:
                    await nodes.leave(caller)
                    await nodes.start(caller, hosts=[])
                    await nodes.settled()
                await caller.run(lambda node: test(Place(node, owner.node), **arguments))

        first, *others = inspect.signature(test).parameters.values()
        cast(Any, run).__signature__ = inspect.Signature([first.replace(name="where"), *others])
        in_each_place = pytest.mark.parametrize("where", places or (LOCAL, REMOTE))
        return cast("Callable[..., None]", in_each_place(simulated(run)))

    return decorate
