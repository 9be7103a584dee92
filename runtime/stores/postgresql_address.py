"""What an address of PostgreSQL says: where the servers are, who connects, and how.

People paste the address that their database's host shows them, which is made for ``psql``. The driver knows a part of
libpq's parameters, and sends all others to the server as settings, which refuses them. So each is taken here for what
it is: handed to the driver, done in another way, without effect on a store, or refused with its name. A parameter that
libpq does not know is a setting of the session, such as ``search_path``.

What the address leaves open comes from libpq's environment variables (``PGHOST``, ``PGPORT``, ``PGUSER``,
``PGPASSWORD``, ``PGDATABASE``, ``PGSSLMODE``, ``PGPASSFILE``, …), which the driver reads.

References:
    PostgreSQL documentation, "Parameter Key Words", "Environment Variables".
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, urlencode

from ringcast.errors import ConfigError

from .url import Url, host_and_port, shown_hosts

__all__ = ["PostgreSQLAddress"]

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
"""The driver does them; it takes most of them in no other way than in an address."""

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
    }
)
"""They change nothing that is promised: a connection that is silent for long is given up anyway."""

_ONLY: Mapping[str, tuple[str, ...]] = {
    "gssencmode": ("disable", "prefer"),
    "target_session_attrs": ("any", "read-write", "primary"),
    "channel_binding": ("disable", "prefer", "require"),
    "client_encoding": ("auto", "utf8", "utf-8", "unicode"),
    "sslcertmode": ("allow", "disable"),
    "sslmode": ("disable", "allow", "prefer", "require", "verify-ca", "verify-full"),
    "ssl": ("true",),
    "pgbouncer": ("true", "false"),
    "replication": ("false",),
    "requirepeer": ("",),
    "require_auth": ("",),
    "hostaddr": ("",),
}
"""What these may say. The others would need what the driver cannot do, or a server that takes no writes."""


class PostgreSQLAddress:
    """An address that was understood; its `repr` has no password.

    Attributes:
        name: What people call the database: hosts and its name.
        places: Hosts with their ports, to be tried in order; None stands for the driver's own search.
        driver: Arguments of the driver's `connect`, besides where.
        files: Files that the driver is to read, by the parameter that names them.
        settings: Settings of the session.
        begin_within: Seconds for a connection to begin, if the address says it.
        cache: Prepared statements that a connection may keep, if the address says it.
    """

    def __init__(self, address: str) -> None:
        """Understand an address.

        Raises:
            ConfigError: If it is none, or has a parameter that cannot be done; the error names it.
        """
        url = Url(address)
        said = dict(url.query)
        for name, takes in _ONLY.items():
            if name in said and said[name].lower() not in takes:
                raise _refusal(name, takes)
        _translate(said)
        user, password = said.pop("user", None), said.pop("password", None)
        database = said.pop("dbname", None) or said.pop("database", None)
        self.places = _places(url, said)
        self.name = _name(self.places, url.path or database or "")
        self.begin_within = _number(said, "connect_timeout") or None
        cache = _number(said, "statement_cache_size")
        self.cache = 0 if said.pop("pgbouncer", "") == "true" else cache
        verified = said.pop("channel_binding", "") == "require"
        driver = {name: said.pop(name) for name in _DRIVERS & said.keys()}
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
            said.pop(name, None)
        if "options" in said:
            said["options"] = said["options"].replace("+", " ")  # which forms write for a space
        self.settings: dict[str, str] = said

    def __repr__(self) -> str:
        """Return its name, which holds no password."""
        return f"<{self.name}>"


def _translate(said: dict[str, str]) -> None:
    """Put what other programs write into libpq's words."""
    if said.pop("ssl", "") == "true":
        said.setdefault("sslmode", "require")


def _places(url: Url, said: dict[str, str]) -> list[tuple[str, int] | None]:
    hosts = list(url.hosts)
    named, ports = said.pop("host", ""), said.pop("port", "")
    if not hosts or not any(host for host, _ in hosts):
        if not named and "service" not in said:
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


def _number(said: dict[str, str], name: str) -> int | None:
    text = said.pop(name, "").strip()
    if text.removeprefix("-").isdecimal():
        return max(int(text), 0)
    if text:
        raise _refusal(name, ("a number",))
    return None


def _verified(driver: dict[str, str], by: str) -> dict[str, Any]:
    """Return what makes the driver verify the server, by the certificates that this system trusts or the one named.

    The driver cannot bind a login to its channel, which keeps out whoever stands between. A certificate that is
    verified does that, too, and is what hosts that hand out ``channel_binding=require`` have.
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
    context.set_alpn_protocols(["postgresql"])  # which sslnegotiation=direct asks for
    rest = {name: value for name, value in driver.items() if name == "sslnegotiation" or not name.startswith("ssl")}
    return {"ssl": context, "dsn": f"postgresql://?{urlencode(rest, quote_via=quote)}" if rest else None}


def _refusal(name: str, takes: tuple[str, ...]) -> ConfigError:
    choice = ", ".join(filter(None, takes))
    return ConfigError(
        f"postgresql://…: {name} is not supported with this value: "
        + (f"a store takes {choice}" if choice else "leave it out")
    )
