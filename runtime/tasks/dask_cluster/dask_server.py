"""Turns a worker process into a Dask scheduler or a Dask worker."""

import asyncio
import importlib
import logging
import os
import threading
import time
from concurrent.futures import Future
from typing import Any

MEMORY_SECONDS = 0.1
"""How often a worker's memory is compared with its limit."""

_loops: list[asyncio.AbstractEventLoop] = []
_resumed = threading.Semaphore(0)


def pause() -> None:
    """Stop the server's event loop until `resume`."""
    for loop in _loops:
        loop.call_soon_threadsafe(_resumed.acquire)


def resume() -> None:
    """End one `pause`."""
    _resumed.release()


def start_server(kind: str, certificate: str, key: str, options: dict[str, Any]) -> str:
    """Start a "Scheduler" or a "Worker" on a thread, and return its address. The process exits when that closes."""
    distributed = importlib.import_module("distributed")
    config = importlib.import_module("dask.config")
    if not config.get("logging", None):
        logging.getLogger("distributed").setLevel(logging.WARNING)
    security = _security(distributed, certificate, key)
    server_type = getattr(distributed, kind)
    # Dask always starts an HTTP server, which would show logs and call stacks without authentication.
    config.set({f"distributed.{kind.lower()}.http.routes": []})
    options |= {"dashboard": False, "dashboard_address": "127.0.0.1:0"}
    address: Future[str] = Future()

    async def serve() -> None:
        try:
            server = await server_type(protocol="tls", security=security, **options)
        except Exception as error:
            address.set_exception(error.__cause__ or error)
            return
        _loops.append(asyncio.get_running_loop())
        address.set_result(server.address)
        if kind == "Worker":
            _watch_memory(server, config.get("distributed.worker.memory.terminate", None))
        await server.finished()
        os._exit(0)

    threading.Thread(target=lambda: asyncio.run(serve()), name="ringcast-dask", daemon=True).start()
    return address.result()


def _security(distributed: Any, certificate: str, key: str) -> Any:
    """Return Dask's TLS settings. All roles use one certificate, which is also their only authority."""
    pems: dict[str, str] = {}
    for role in ("client", "scheduler", "worker"):
        pems[f"tls_{role}_cert"] = certificate
        pems[f"tls_{role}_key"] = key
    return distributed.Security(require_encryption=True, tls_ca_file=certificate, **pems)


def _watch_memory(worker: Any, fraction: float | None) -> None:
    """Start a thread that ends the process at this fraction of the worker's memory limit, if both are set."""
    if fraction and worker.memory_manager.memory_limit:
        limit = fraction * worker.memory_manager.memory_limit
        threading.Thread(target=_exit_above, args=(limit,), name="ringcast-nanny", daemon=True).start()


def _exit_above(limit: float) -> None:
    """End the process when it uses more than `limit` bytes, as Dask's nanny would. Its node starts another."""
    process = importlib.import_module("psutil").Process()
    while (used := process.memory_info().rss) <= limit:
        time.sleep(MEMORY_SECONDS)
    logging.getLogger("distributed.worker.memory").warning("Worker uses %d of %d bytes. Restarting.", used, limit)
    os._exit(1)
