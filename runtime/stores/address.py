"""Create a store from its address, and recognise a store by its name."""

import enum
import re
from importlib import import_module
from pathlib import Path
from urllib.parse import unquote

from ringcast.errors import ConfigError

from .interfaces import Store
from .memory import MemoryStore
from .url import Url, keywords_as_url

TAKES = "memory:, sqlite:///path, postgresql://user@host/database or redis://host:6379/0"
"""The accepted forms of ``store=``, for error messages."""

_EXTRAS = {
    "postgresql": ("postgresql", "PostgreSQLStore"),
    "postgres": ("postgresql", "PostgreSQLStore"),
    "redis": ("redis", "RedisStore"),
    "rediss": ("redis", "RedisStore"),
    "valkey": ("redis", "RedisStore"),
    "valkeys": ("redis", "RedisStore"),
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
        "timeout",
        "username",
    }
)
"""Redis URL parameters that are passed to the driver."""

_REDIS_FIXED_OPTIONS = frozenset(
    {
        "decode_responses",
        "encoding",
        "encoding_errors",
        "family",
        "legacy_responses",
        "protocol",
        "retry_on_error",
        "retry_on_timeout",
    }
)
"""Redis URL parameters that are ignored, because the store controls decoding and retries and tries IPv6."""


_SQLITE = "sqlite:///"


class StoreKind(enum.Enum):
    """The stores that outlast a process. Each value has the ways in which the name of such a store begins."""

    SQLITE = (_SQLITE,)
    POSTGRESQL = ("postgresql://", "postgres://")
    REDIS = ("redis://", "rediss://", "unix://")


def kind_of(name: str) -> StoreKind | None:
    """Return the kind of the store with this name. None for the store in memory, and for an application's own."""
    return next((kind for kind in StoreKind if name.startswith(kind.value)), None)


def file_of(name: str) -> Path:
    """Return the file of the SQLite store with this name."""
    return Path(name.removeprefix(_SQLITE))


def store_at(address: str) -> Store:
    """Return the unopened store for an address.

    PostgreSQL's URLs, ``host=… dbname=…`` strings and ``PG*`` variables work as in ``psql``, and so do the usual URLs
    of SQLAlchemy, Prisma and node-postgres. The database's encoding should be UTF8. These parameters are special:

    * ``schema`` holds the tables, ``ringcast_send`` and the SQL views. Each schema is a separate store.
    * ``max_connections`` limits a node's connections, and lets it take the server's last free ones. Set it if bursts
      are slow while ``ringcast_store_connections_held_back_total`` grows. PgBouncer in session mode must allow two.
    * ``statement_cache_size=100`` saves a round trip behind PgBouncer 1.21 or later with ``max_prepared_statements``.
    * ``channel_binding=require`` verifies the certificate instead.
    * Keepalive and pool parameters are ignored, and unknown ones become session settings. For example,
      ``default_toast_compression`` overrides the choice of lz4, which nodes make unless the server has a standby.

    Redis also has the schemes ``rediss``, ``valkey``, ``valkeys`` and ``unix:///path?db=0``. Its user needs the ACL
    rules ``~ringcast:* +@all -@admin -@dangerous +info``. Its parameters include:

    * ``ssl_ca_certs`` names a CA file. ``ssl_cert_reqs=none``, which Heroku needs, trusts any server.
    * ``max_connections=1`` suits a server that has no two for each node. A slow save or a dead connection can then
      outlast ``takeover_after``, so raise that, or add ``socket_timeout=2``, which fails any slower command.

    Args:
        address: ``memory:``, ``sqlite:///relative/path``, ``sqlite:////absolute/path``,
            ``postgresql://user:password@host:port/database`` or ``redis://host:port/database``.

    Raises:
        ConfigError: If the address is invalid or unsupported, or its driver is not installed. The message never
            contains the password.
    """
    address = keywords_as_url(address) or address
    scheme, colon, rest = address.partition(":")
    if address == "memory:":
        return MemoryStore()
    if scheme == "sqlite" and rest.startswith("///") and len(rest) > 3:
        from .sqlite.store import SQLiteStore

        return SQLiteStore(Path(unquote(rest[3:])).expanduser())
    scheme = re.sub(r"^(postgres(?:ql)?)\+\w+$", r"\1", scheme.lower())  # SQLAlchemy's addresses name a driver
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
    url.scheme = url.scheme.replace("valkey", "redis")
    if url.scheme == "unix":
        if not url.path or url.hosts:
            raise ConfigError("store='unix://…': it takes the path of Redis' socket, unix:///run/redis.sock?db=0")
    elif len(url.hosts) != 1 or not url.hosts[0][0]:
        raise ConfigError(f"store='{url.scheme}://…': it takes one host. For others, it takes {TAKES}")
    elif url.path and not url.path.rstrip("/").isdecimal():
        raise ConfigError(f"store='{url.scheme}://…': the path is the number of a database: {url.scheme}://host:6379/0")
    url.query = query = {name: value for name, value in url.query.items() if name not in _REDIS_FIXED_OPTIONS}
    for name in ("ssl", "tls"):
        wanted = query.pop(name, "false").lower()
        if wanted not in ("true", "false") or (wanted == "true" and url.scheme == "unix"):
            raise ConfigError(f"store='{url.scheme}://…': {name} takes true or false, and a socket has no TLS")
        if wanted == "true":
            url.scheme = "rediss"
    if others := sorted(url.query.keys() - _REDIS_TAKES):
        takes = ", ".join(sorted(_REDIS_TAKES))
        raise ConfigError(f"store='{url.scheme}://…': {', '.join(others)} is not supported: it takes {takes}")
    if url.scheme != "rediss" and (others := sorted(name for name in query if name.startswith("ssl_") and query[name])):
        raise ConfigError(f"store='{url.scheme}://…': {', '.join(others)} needs TLS: write rediss://, or leave it out")
    if query.get("ssl_cert_reqs"):
        query["ssl_cert_reqs"] = query["ssl_cert_reqs"].lower().removeprefix("cert_")  # Celery's spelling
        if query["ssl_cert_reqs"] not in ("none", "optional", "required"):
            raise ConfigError(f"store='{url.scheme}://…': ssl_cert_reqs takes none, optional or required")
    return str(url)
