"""ASGI apps to mount in a web service. They need ``pip install 'ringcast[http]'``."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from .runtime.http.extras import require_extra
from .runtime.node.http_port import vitals_of
from .runtime.node.node import Node

if TYPE_CHECKING:
    from starlette.applications import Starlette

__all__ = ["operations"]


def operations(node: Node) -> Starlette:
    """Return what ``Node(http=…)`` serves as an ASGI app."""
    require_extra("http", "ringcast.http.operations")
    from .runtime.http.operations import operations_app

    return operations_app(partial(vitals_of, node))
