"""Keeps the imports that a received value needs off the event loop. PyTorch alone takes seconds.

Loading is synchronous. So within `without_imports`, a loader that would import a module raises `NotImported` instead.
Its caller waits for a thread to import that module, and loads again. Each module gets one such attempt. If that fails,
the next load imports it as usual, and so reports the usual error.
"""

import asyncio
import concurrent.futures
import contextlib
import importlib
import importlib.util
import sys
import threading
from collections.abc import Callable

_imports: dict[str, concurrent.futures.Future[None]] = {}
"""The imports that threads have begun, by module."""

_running: dict[str, concurrent.futures.Future[None]] = {}
"""One that has not ended, by top-level package. Its modules are in `sys.modules` before they can be used."""


class _ThreadState(threading.local):
    is_deferring = False


_thread = _ThreadState()


class NotImported(BaseException):
    """A value needs a module that is not imported yet. It is no `Exception`, so that no loader takes it for a fault."""

    def __init__(self, module: str) -> None:
        self.module = module


def package_of(module: str) -> str:
    """Return the name of a module's top-level package."""
    return module.partition(".")[0]


def is_installed(package: str) -> bool:
    """Return whether a top-level package could be imported, without importing it."""
    if package in sys.modules:
        return sys.modules.get(package) is not None  # None there forbids the import
    return package.isidentifier() and importlib.util.find_spec(package) is not None


def would_block(module: str) -> bool:
    """Return whether importing a module may take long. Those of the standard library and of ringcast are quick."""
    if _running and package_of(module) in _running:
        return True
    if module in sys.modules or module in _imports:
        return False
    package = package_of(module)
    return package not in sys.stdlib_module_names and package != "ringcast" and is_installed(package)


def before_import(module: str) -> None:
    """Raise `NotImported` within `without_imports`, if importing a module `would_block`."""
    if _thread.is_deferring and would_block(module):
        raise NotImported(module)


def without_imports[T](load: Callable[..., T], *args: object) -> T:
    """Return ``load(*args)``, or raise `NotImported`."""
    was_deferring = _thread.is_deferring
    _thread.is_deferring = True
    try:
        return load(*args)
    finally:
        _thread.is_deferring = was_deferring


async def with_imports_in_thread[T](load: Callable[..., T], *args: object) -> T:
    """Return ``load(*args)``, which is repeated after each import that it needs."""
    while True:
        try:
            return without_imports(load, *args)
        except NotImported as missing:
            imported = import_in_thread(missing.module)
        await imported


def import_in_thread(module: str) -> asyncio.Future[None]:
    """Return a future that ends after a module's import, or after one in the same package that was under way."""
    package = package_of(module)
    begun = _running.get(package) or _imports.get(module)
    if begun is None:
        begun = concurrent.futures.Future[None]()
        begun.set_running_or_notify_cancel()  # others may be waiting too, so nobody may cancel it
        _imports[module] = _running[package] = begun
        threading.Thread(target=_import, args=(module, begun), name=f"ringcast import of {module}").start()
    return asyncio.wrap_future(begun)


def _import(module: str, ended: concurrent.futures.Future[None]) -> None:
    with contextlib.suppress(BaseException):
        importlib.import_module(module)
    _running.pop(package_of(module), None)
    ended.set_result(None)
