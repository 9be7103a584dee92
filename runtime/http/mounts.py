"""Finds the part of a request's path that a mounted app has to route."""

import re
from urllib.parse import unquote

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


def with_mount_point(scope: Scope) -> Scope:
    """Return the scope of a request with the mount point in ``root_path``, as ASGI wants it, also below Litestar.

    Litestar sets no ``root_path``. It cuts the mount point off ``path``, merges repeated slashes, and appends one. A
    key may contain any slashes, so the path is taken from ``raw_path`` again.
    """
    given: str = scope["path"]
    if "litestar_app" not in scope or not given.endswith("/") or not scope.get("raw_path"):
        return scope
    path = unquote(scope["raw_path"].partition(b"?")[0].decode(errors="replace"))
    mount_point = re.sub("//+", "/", path).rstrip("/").removesuffix(given.rstrip("/")).rstrip("/")
    proxy_prefix: str = scope.get("root_path", "").rstrip("/")
    # Only some servers put a proxy's prefix into the path.
    has_prefix = f"{mount_point}/".startswith(f"{proxy_prefix}/")
    return {**scope, "path": path, "root_path": mount_point if has_prefix else proxy_prefix + mount_point}
