"""Translate a libpq connection URL into asyncpg arguments.

Hosting providers hand out URLs made for ``psql``. asyncpg knows only some of libpq's parameters and sends the rest as
session settings, which the server rejects. Here each libpq parameter is passed to the driver, emulated, ignored or
refused by name. So are those that providers add for Prisma, node-postgres, JDBC and SQLAlchemy. Any other parameter,
such as ``search_path``, is a session setting.

Missing values come from libpq's environment variables (``PGHOST``, ``PGPORT``, ``PGUSER``, ``PGPASSWORD``,
``PGDATABASE``, ``PGSSLMODE``, ``PGPASSFILE``, …).

References:
    PostgreSQL documentation, "Parameter Key Words", "Environment Variables".
"""

import os
import re
import ssl
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, urlencode

from ringcast.errors import ConfigError

from ..url import Url, host_and_port, keywords_as_url, shown_hosts

_DRIVERS = frozenset(
    {
        "sslmode",
        "sslcert",
        "sslkey",
        "sslrootcert",
        "sslcrl",
        "sslpassword",
        "sslnegotiation",
        "ssl_min_protocol_version",
        "ssl_max_protocol_version",
        "krbsrvname",
        "gsslib",
        "passfile",
        "service",
    }
)
"""Parameters that the driver implements. It accepts most of them only in a DSN."""

_FILES = frozenset({"sslcert", "sslkey", "sslrootcert", "sslcrl"})

_WITHOUT_EFFECT = frozenset(
    {
        "keepalives",
        "keepalives_idle",
        "keepalives_interval",
        "keepalives_count",
        "tcp_user_timeout",
        "sslsni",
        "load_balance_hosts",
        "sslcompression",
        "gssdelegation",
        "fallback_application_name",
        "connection_limit",
        "pool_timeout",
        "socket_timeout",
        "max_connection_lifetime",
        "max_idle_connection_lifetime",
        "prepared_statement_cache_size",
        "prepareThreshold",
        "uselibpqcompat",
        "pool",
        "supa",
        "workaround",
    }
)
"""Ignored parameters. They affect no guarantee, and unresponsive connections time out anyway."""

_SSL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
_OTHER_SSL_MODES = {"true": "require", "1": "require", "no-verify": "require", "false": "disable", "0": "disable"}
"""The values that other drivers write after ``ssl=``, besides libpq's modes."""

_SCHEMA = re.compile(r"[\w$-]*")
"""Names that need no escaping, either in an identifier or in a string."""

_ONLY: Mapping[str, tuple[str, ...]] = {
    "gssencmode": ("disable", "prefer"),
    "target_session_attrs": ("any", "read-write", "primary"),
    "channel_binding": ("disable", "prefer", "require"),
    "client_encoding": ("auto", "utf8", "utf-8", "unicode"),
    "sslcertmode": ("allow", "disable"),
    "sslmode": (*_SSL_MODES, "no-verify"),
    "ssl": (*_SSL_MODES, *_OTHER_SSL_MODES),
    "sslaccept": ("strict", "accept_invalid_certs"),
    "pgbouncer": ("true", "false"),
    "replication": ("false",),
    "requirepeer": ("",),
    "require_auth": ("",),
    "hostaddr": ("",),
}
"""Allowed values by parameter. Other values need a feature that the driver lacks, or a read-only server."""


class PostgreSQLAddress:
    """A parsed PostgreSQL address. Its `repr` omits the password.

    Attributes:
        name: The display name, with hosts and database.
        places: The (host, port) pairs to try, in order. None selects the driver's default.
        driver: Arguments for the driver's `connect`, except host and port.
        files: Paths that the driver will read, by parameter name.
        schema: The schema of the tables, or an empty string if the address names none; see `schemas`.
        settings: Session settings.
        connect_timeout: The connection timeout in seconds, if given.
        cache: The size of each connection's prepared statement cache, if given.
        max_connections: The most connections of a node, if given.
    """

    def __init__(self, address: str) -> None:
        """Parse an address.

        Raises:
            ConfigError: If the address is invalid or has an unsupported parameter, which the error names.
        """
        url = Url(keywords_as_url(address) or address)
        params = dict(url.query)
        for name, takes in _ONLY.items():
            if name in params:
                params[name] = params[name].lower()
                if params[name] not in takes:
                    raise _refusal(name, takes)
        _translate(params)
        user = params.pop("user", None)
        password = params.pop("password", None)
        database = params.pop("dbname", None) or params.pop("database", None)
        self.places = _places(url, params)
        self.schema = params.pop("schema", "")
        if not _SCHEMA.fullmatch(self.schema) or len(self.schema.encode()) > 63:
            raise _refusal("schema", ("one name of up to 63 letters, digits, _, $ and -",))
        self.name = _name(self.places, url.path or database or "") + (self.schema and f"?schema={self.schema}")
        self.connect_timeout = _number(params, "connect_timeout") or None
        cache = _number(params, "statement_cache_size")
        self.cache = 0 if params.pop("pgbouncer", "") == "true" else cache
        self.max_connections = _number(params, "max_connections")
        if self.max_connections is not None and self.max_connections < 2:
            raise _refusal("max_connections", ("a whole number, at least 2: one is for the cluster's row",))
        verified = params.pop("channel_binding", "") == "require"
        driver = {name: params.pop(name) for name in _DRIVERS & params.keys()}
        self.files = {name: driver[name] for name in _FILES & driver.keys() if driver[name] != "system"}
        self.driver: dict[str, Any] = {
            "dsn": f"postgresql://?{urlencode(driver, quote_via=quote)}" if driver else None,
            "user": url.user or user,
            "password": url.password or password,
            "database": url.path or database,
        }
        if verified or driver.get("sslrootcert") == "system":
            self.driver |= _verified(driver, by="channel_binding" if verified else "sslrootcert")
        for name in (*_ONLY, *_WITHOUT_EFFECT):
            params.pop(name, None)
        if "options" in params:
            params["options"] = params["options"].replace("+", " ")  # form encoding uses + for a space
        self.settings: dict[str, str] = params

    def __repr__(self) -> str:
        """Return the display name, which has no password."""
        return f"<{self.name}>"


def _translate(params: dict[str, str]) -> None:
    """Replace other drivers' parameters with their libpq equivalents."""
    if "ssl" in params:
        params.setdefault("sslmode", params.pop("ssl"))
    if params.get("sslmode") in _OTHER_SSL_MODES:
        params["sslmode"] = _OTHER_SSL_MODES[params["sslmode"]]
    if "currentSchema" in params:
        params.setdefault("schema", params.pop("currentSchema"))
    if (accepts := params.pop("sslaccept", "")) and "sslcert" in params and "sslkey" not in params:
        params.setdefault("sslrootcert", params.pop("sslcert"))  # Prisma's name for the server's CA
    if accepts == "strict" and params.get("sslmode") != "disable":
        params["sslmode"] = "verify-full"
    if params.get("sslmode") == "verify-full" and not _has_root(params):
        params["sslrootcert"] = "system"  # as in most drivers; libpq would refuse


def _has_root(params: dict[str, str]) -> bool:
    """Return whether the driver finds a CA file, in one of libpq's places."""
    if params.keys() & {"sslrootcert", "service"} or os.environ.keys() & {"PGSSLROOTCERT", "PGSERVICE"}:
        return True
    return os.path.exists(os.path.expanduser("~/.postgresql/root.crt"))


def _places(url: Url, params: dict[str, str]) -> list[tuple[str, int] | None]:
    hosts = list(url.hosts)
    named = params.pop("host", "")
    ports = params.pop("port", "")
    if not hosts or not any(host for host, _ in hosts):
        if not named and "service" not in params:
            named = os.environ.get("PGHOST", "")
        hosts = [(one, None) if "/" in one else host_and_port(one, "host") for one in named.split(",") if one]
    if not hosts:
        if not ports and not url.hosts:
            return [None]
        hosts = url.hosts or [("localhost", None)]
    where = "port" if ports else "PGPORT"
    others = (ports or os.environ.get("PGPORT", "") or "5432").split(",")
    if len(others) == 1:
        others *= len(hosts)
    if len(others) != len(hosts) or not all(one.isdecimal() and 0 < int(one) < 65536 for one in others):
        raise ConfigError(f"postgresql://…: {where} takes one port, or as many as there are hosts")
    return [(host or "localhost", port or int(other)) for (host, port), other in zip(hosts, others, strict=True)]


def _name(places: list[tuple[str, int] | None], database: str) -> str:
    path = f"/{database}" if database else ""
    return f"postgresql://{shown_hosts([place for place in places if place is not None])}{path}"


def _number(params: dict[str, str], name: str) -> int | None:
    text = params.pop(name, "").strip()
    if text.removeprefix("-").isdecimal():
        return max(int(text), 0)
    if text:
        raise _refusal(name, ("a number",))
    return None


def _verified(driver: dict[str, str], by: str) -> dict[str, Any]:
    """Return driver arguments that verify the server's certificate against ``sslrootcert`` or the system's CAs.

    asyncpg has no channel binding. Verifying the certificate also prevents man-in-the-middle attacks, and providers
    that hand out ``channel_binding=require`` have verifiable certificates.
    """
    if driver.get("sslmode") == "disable":
        raise ConfigError(
            f"postgresql://…: {by}={'require' if by == 'channel_binding' else 'system'} needs TLS, and "
            "sslmode=disable forbids it"
        )
    root = driver.get("sslrootcert", "system")
    try:
        context = ssl.create_default_context(cafile=None if root == "system" else root)
        if "sslcert" in driver:
            context.load_cert_chain(driver["sslcert"], driver.get("sslkey"), driver.get("sslpassword", ""))
    except OSError as error:
        raise ConfigError(f"postgresql://…: sslrootcert, sslcert or sslkey cannot be used: {error.strerror}") from None
    context.set_alpn_protocols(["postgresql"])  # required by sslnegotiation=direct
    rest = {name: value for name, value in driver.items() if name == "sslnegotiation" or not name.startswith("ssl")}
    return {"ssl": context, "dsn": f"postgresql://?{urlencode(rest, quote_via=quote)}" if rest else None}


def _refusal(name: str, takes: tuple[str, ...]) -> ConfigError:
    choice = ", ".join(filter(None, takes))
    return ConfigError(
        f"postgresql://…: {name} is not supported with this value: "
        + (f"a store takes {choice}" if choice else "leave it out")
    )
