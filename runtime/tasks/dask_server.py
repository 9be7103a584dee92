"""Turns a worker process into a Dask scheduler or a Dask worker."""

from __future__ import annotations

import asyncio
import importlib
import logging
import os
import threading
from concurrent.futures import Future
from typing import Any


def start_server(kind: str, certificate: str, key: str, options: dict[str, Any]) -> str:
    """Start a "Scheduler" or a "Worker" on a thread, and return its address. The process exits when that closes."""
    distributed = importlib.import_module("distributed")
    if not importlib.import_module("dask").config.get("logging", None):
        logging.getLogger("distributed").setLevel(logging.WARNING)
    roles = ("client", "scheduler", "worker")
    pems = {f"tls_{role}_{part}": pem for role in roles for part, pem in (("cert", certificate), ("key", key))}
    security = distributed.Security(require_encryption=True, tls_ca_file=certificate, **pems)
    server_type = getattr(distributed, kind)
    server_type.start_http_server = _serve_no_pages
    address: Future[str] = Future()

    async def serve() -> None:
        try:
            server = await server_type(protocol="tls", security=security, dashboard=False, **options)
        except Exception as error:
            address.set_exception(error.__cause__ or error)
            return
        address.set_result(server.address)
        await server.finished()
        os._exit(0)

    threading.Thread(target=lambda: asyncio.run(serve()), name="ringcast-dask", daemon=True).start()
    return address.result()


def _serve_no_pages(*args: object, **kwargs: object) -> None:
    """Dask's HTTP server shows logs and call stacks without authentication, and no option turns it off."""
