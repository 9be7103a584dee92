"""ASGI apps to mount in a web service. They need ``pip install 'ringcast[http]'``."""

from __future__ import annotations  # noqa: TID251 - It keeps the public signatures readable.

import os
from typing import TYPE_CHECKING

from .runtime.http.extras import require_extra
from .runtime.http.gateway.hooks import Authenticate, AuthorizeUser, Default
from .runtime.http.settings import read_token
from .runtime.node.http_gateway import gateway
from .runtime.node.http_port import vitals_of
from .runtime.node.node import Node

if TYPE_CHECKING:
    from starlette.applications import Starlette

    from .runtime.http.gateway.app import GatewayApp as GatewayApp

__all__ = ["Authenticate", "AuthorizeUser", "Default", "gateway", "operations"]

if not TYPE_CHECKING:

    def __getattr__(name: str) -> type:
        """Import `GatewayApp` on first use, because it needs ``ringcast[gateway]``."""
        if name != "GatewayApp":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        require_extra("gateway", "the HTTP gateway")
        from .runtime.http.gateway.app import GatewayApp

        return GatewayApp


def operations(node: Node, *, token_file: str | os.PathLike[str] | None = None) -> Starlette:
    """Return a node's ``/livez``, ``/readyz``, ``/metrics`` and dashboard as an ASGI app.

    The app reports only on this process, and cannot respond while the service's event loop is blocked. ``Node(http=…)``
    has neither limitation.

    Example::

        app = FastAPI(lifespan=node.lifespan)
        app.mount("/ringcast", ringcast.http.operations(node, token_file="token"))

    Args:
        node: The node to show. It need not have started.
        token_file: A private file with the dashboard's token; by default ``RINGCAST_HTTP_TOKEN_FILE``. Without one, the
            dashboard answers 403, and only the probes and the metrics are served.

    Raises:
        ConfigError: If ``ringcast[http]`` is not installed, or the token cannot be read.
    """
    require_extra("http", "ringcast.http.operations")
    from .runtime.http.access import DashboardAccess
    from .runtime.http.operations import MOUNTED_STREAM, operations_app

    # A service often stands behind a proxy, whose requests cannot be told from those of a local user.
    access = DashboardAccess(read_token(token_file), is_public=True, node=lambda: node.id)
    return operations_app(lambda: vitals_of(node._instance), access, stream_seconds=MOUNTED_STREAM)
