"""Create a store from its address."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path
from urllib.parse import unquote

from ringcast.errors import ConfigError

from .interfaces import Store
from .memory import MemoryStore
from .url import Url

__all__ = ["TAKES", "redis_url", "store_at"]

TAKES = "memory:, sqlite:///path, postgresql://user@host/database or redis://host:6379/0"
"""The accepted forms of ``store=``, for error messages."""

_EXTRAS = {
    "postgresql": ("postgresql", "PostgreSQLStore"),
    "postgres": ("postgresql", "PostgreSQLStore"),
    "redis": ("redis", "RedisStore"),
    "rediss": ("redis", "RedisStore"),
    "unix": ("redis", "RedisStore"),
}
"""Maps a scheme to its module (also the name of the extra) and its class."""

_REDIS_TAKES = frozenset(
    {
        "client_name",
        "db",
        "health_check_interval",
        "lib_name",
        "lib_version",
        "max_connections",
        "password",
        "socket_connect_timeout",
        "socket_keepalive",
        "socket_read_size",
        "socket_timeout",
        "ssl_ca_certs",
        "ssl_ca_data",
        "ssl_ca_path",
        "ssl_cert_reqs",
        "ssl_certfile",
        "ssl_check_hostname",
        "ssl_ciphers",
        "ssl_exclude_verify_flags",
        "ssl_include_verify_flags",
        "ssl_keyfile",
        "ssl_min_version",
        "ssl_password",
        "ssl_validate_ocsp",
        "ssl_validate_ocsp_stapled",
        "timeout",
        "username",
    }
)
"""Redis URL parameters that are passed to the driver."""

_REDIS_SETTLED = frozenset(
    {
        "decode_responses",
        "encoding",
        "encoding_errors",
        "legacy_responses",
        "protocol",
        "retry_on_error",
        "retry_on_timeout",
    }
)
"""Redis URL parameters that are ignored, because the store controls response decoding and retries itself."""


def store_at(address: str) -> Store:
    """Return the unopened store for an address.

    Args:
        address: ``memory:``, ``sqlite:///relative/path``, ``sqlite:////absolute/path``,
            ``postgresql://user:password@host:port/database`` or ``redis://host:port/database``.

    Raises:
        ConfigError: If the address is invalid or unsupported, or its driver is not installed. The message never
            contains the password.
    """
    scheme, colon, rest = address.partition(":")
    if address == "memory:":
        return MemoryStore()
    if scheme == "sqlite" and rest.startswith("///") and len(rest) > 3:
        from .sqlite import SQLiteStore

        return SQLiteStore(Path(unquote(rest[3:])).expanduser())
    scheme = scheme.lower()
    if colon and scheme in _EXTRAS and rest.startswith("//"):
        extra, cls = _EXTRAS[scheme]
        address = address.strip()  # an address read from a file may end in a newline
        if extra == "redis":
            address = redis_url(address)
        try:
            module = import_module(f".{extra}", __package__)
        except ModuleNotFoundError as error:
            if error.name is None or error.name.startswith("ringcast"):
                raise
            raise ConfigError(
                f"a {scheme}:// store needs the package {error.name}, which is not installed: "
                f"pip install 'ringcast[{extra}]'"
            ) from error
        store: Store = getattr(module, cls)(address)
        return store
    raise ConfigError(f"store={_redacted(address)!r}: it takes {TAKES}")


def _redacted(address: str) -> str:
    """Return the part of an unrecognized address that cannot hold a password: a plain path, or the scheme."""
    if re.fullmatch(r"(sqlite:)?[\w./~-]*(:/*)?", address):
        return address
    scheme = re.match(r"[\w+.-]+:", address)
    return f"{scheme[0]}…" if scheme else "…"


def redis_url(address: str) -> str:
    """Validate a Redis address and return it percent-encoded for the driver."""
    url = Url(address)
    if url.scheme == "unix":
        if not url.path or url.hosts:
            raise ConfigError("store='unix://…': it takes the path of Redis' socket, unix:///run/redis.sock?db=0")
    elif len(url.hosts) != 1 or not url.hosts[0][0]:
        raise ConfigError(f"store='{url.scheme}://…': it takes one host. For others, it takes {TAKES}")
    elif url.path and not url.path.rstrip("/").isdecimal():
        raise ConfigError(f"store='{url.scheme}://…': the path is the number of a database: {url.scheme}://host:6379/0")
    url.query = {name: value for name, value in url.query.items() if name not in _REDIS_SETTLED}
    if others := sorted(url.query.keys() - _REDIS_TAKES):
        takes = ", ".join(sorted(_REDIS_TAKES))
        raise ConfigError(f"store='{url.scheme}://…': {', '.join(others)} is not supported: it takes {takes}")
    return str(url)
