"""`Vitals`: what is known about a node without the help of its event loop."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from ..reports.reports import Reports
from ..routing.node_calls import NodeCalls


@dataclass(frozen=True, slots=True)
class Vitals:
    """A snapshot that may be taken on any thread.

    Attributes:
        is_alive: False once the node has given itself up.
        not_ready: The reasons why the node serves no calls; empty if it is ready.
        stall: Returns the seconds, the ``file:line`` and the stack of a stall in progress.
        loop: The actors' loop, while the node is a member. Use `reports` and `calls` only there.
    """

    is_alive: bool
    not_ready: list[str]
    stall: Callable[[], tuple[float, str, str] | None]
    loop: asyncio.AbstractEventLoop | None
    reports: Reports
    calls: NodeCalls

    @property
    def id(self) -> str:
        """The node's id."""
        return self.reports.host.node_id
