"""Turns Django's default database into the address of a store."""

import os
import sys
from urllib.parse import quote, urlencode

from django.db import connection

from ringcast.errors import ConfigError

from ..security.variables import variable
from ..system.sockets import HAS_UNIX_SOCKETS

SCHEMA = "ringcast"

_DEFAULT_HOST = "the default host"

_FOR_PSYCOPG = frozenset({"autocommit", "client_encoding", "prepare_threshold"})
"""Plain values among Django's connection parameters that concern only its own driver."""

_PACKAGED_SOCKETS = "/var/run/postgresql"
"""Where Linux distributions keep the server's socket. Other builds keep it in ``/tmp``."""


def is_testing() -> bool:
    """Return whether Django's test runner or pytest-django has set up the test environment."""
    # Django has no public sign of that. `mail.outbox` also exists outside tests, with the backend that fills it.
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data")


def named_store() -> str | None:
    """Return the value of ``RINGCAST_STORE``. Tests ignore it, because it names a real store."""
    return None if is_testing() else variable("RINGCAST_STORE")


def database_address() -> str:
    """Return the address of the store in Django's default database, which must be PostgreSQL."""
    parameters = {"schema": SCHEMA}
    for name, value in connection.get_connection_params().items():
        if isinstance(value, str | int | os.PathLike) and name not in _FOR_PSYCOPG:
            parameters[name] = str(value)
    if "port" in parameters and _has_default_host(parameters):  # A store takes a port alone to mean TCP.
        parameters["host"] = _PACKAGED_SOCKETS if os.path.isdir(_PACKAGED_SOCKETS) else "/tmp"
    if ":" in parameters.get("host", ""):  # Django takes IPv6 addresses without brackets.
        parameters["host"] = ",".join(map(_with_brackets, parameters["host"].split(",")))
    if role := connection.settings_dict["OPTIONS"].get("assume_role"):
        parameters["role"] = role
    return "postgresql://?" + urlencode(parameters, quote_via=quote)


def configured_databases() -> dict[str, str]:
    """See `Framework.databases`.

    Both Django's database and that of ``RINGCAST_STORE`` count: that variable may be set only for the worker, and
    projects with different databases may share a store.
    """
    return _database_of_named_store() | _database_of_settings()


def _database_of_settings() -> dict[str, str]:
    # A node calls this on its event loop, and an engine's `get_connection_params` may fetch a password from a service.
    database = connection.settings_dict
    options = database["OPTIONS"]
    name = options.get("dbname") or database["NAME"]
    if connection.vendor != "postgresql" or not name:  # The name may be only in a service file.
        return {}
    host = database["HOST"] or options.get("host") or os.environ.get("PGHOST") or _DEFAULT_HOST
    port = database["PORT"] or options.get("port") or os.environ.get("PGPORT") or 5432
    return {str(name): f"{host}:{port}"}


def _database_of_named_store() -> dict[str, str]:
    address = named_store()
    if address is None or not address.startswith("postgres"):
        return {}
    try:
        from ..runtime.stores.postgresql.address import PostgreSQLAddress

        parsed = PostgreSQLAddress(address)
    except ConfigError, ImportError:  # Only a process that opens the store needs its driver and a valid address.
        return {}
    name = parsed.driver["database"]
    servers = [_DEFAULT_HOST if place is None else f"{place[0]}:{place[1]}" for place in parsed.places]
    return {name: ",".join(servers)} if name else {}


def _with_brackets(host: str) -> str:
    """Put an IPv6 address into brackets. The path of a socket can have colons too, as that of Cloud SQL does."""
    return f"[{host}]" if ":" in host and "/" not in host else host


def _has_default_host(parameters: dict[str, str]) -> bool:
    """Return whether nothing names a host, so that Django connects through a Unix socket."""
    is_named = any(parameters.get(name) or os.environ.get(f"PG{name.upper()}") for name in ("host", "service"))
    return not is_named and HAS_UNIX_SOCKETS
