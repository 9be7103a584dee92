"""Runs a `dask.distributed` cluster on the nodes, for shuffles and joins of more data than one machine holds."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from typing import Any

from .runtime.node.node import Node
from .runtime.tasks.dispatch.dask_pool import spare_process_wide_objects

try:
    import dask
    from distributed import Security
    from distributed.utils import import_term
except ImportError as error:
    raise ImportError("ringcast.dask needs dask.distributed: pip install distributed") from error

__all__ = ["cluster"]

_LOADER = "distributed.client.security-loader"
_OUR_LOADER = f"{__name__}._security_for"
_REPLACED_LOADER = "ringcast.replaced-security-loader"
_securities: dict[str, Any] = {}


@contextlib.asynccontextmanager
async def cluster(node: Node, slots: int | None = None) -> AsyncIterator[str]:
    """Run a Dask scheduler on this node and a Dask worker on each node, and yield the scheduler's address.

    Nodes that join get a worker too. A process that dies is restarted, and all end with the block or with this
    node. Connections use mutual TLS; a `distributed.Client` in this process finds the certificate automatically.

    Args:
        node: A running member.
        slots: The maximum number of slots to take from each node's tasks; by default all. A worker has one thread for
            each.

    Raises:
        ConfigError: If `slots` is invalid.
        NodeStopped: If the node is not running.
        NotAllowed: If the node has a limited credential.

    Example:
        ```python
        async with ringcast.dask.cluster(node) as address, distributed.Client(address, asynchronous=True) as client:
            table = await client.compute(frame.set_index("customer"))
        ```
    """
    node._on_loop()
    spare_process_wide_objects()
    # Dask admits every certificate of a CA. With the cluster's own CA, limited nodes could run code on the workers.
    security = await asyncio.to_thread(Security.temporary)
    async with node._parts.tasks.dask_cluster(security.tls_ca_file, security.tls_worker_key, slots) as address:
        with _offered_to_clients(address, security):
            yield address


@contextlib.contextmanager
def _offered_to_clients(address: str, security: Any) -> Iterator[None]:
    if (loader := dask.config.get(_LOADER)) != _OUR_LOADER:
        dask.config.set({_LOADER: _OUR_LOADER, _REPLACED_LOADER: loader})
    _securities[address] = security
    try:
        yield
    finally:
        del _securities[address]
        if not _securities:
            dask.config.set({_LOADER: dask.config.get(_REPLACED_LOADER, None)})


def _security_for(client: dict[str, str]) -> Any:
    """Dask calls this for each new client. Clients of other schedulers get what they would get without it."""
    replaced = dask.config.get(_REPLACED_LOADER, None)
    return _securities.get(client["address"]) or (import_term(replaced)(client) if replaced else None)
