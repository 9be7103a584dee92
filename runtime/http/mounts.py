"""Finds the part of a request's path that a mounted app has to route."""

from __future__ import annotations

from starlette.types import Scope


def own_path(scope: Scope) -> str:
    """Return the path below the app's mount point.

    ASGI wants ``root_path`` at the start of ``path``. But with ``FastAPI(root_path="/api")`` behind a proxy that strips
    ``/api``, only its end is there.
    """
    path: str = scope["path"]
    root: str = scope.get("root_path", "").rstrip("/")
    while root and not f"{path}/".startswith(f"{root}/"):
        root = "".join(root[1:].partition("/")[1:])
    return path.removeprefix(root)
