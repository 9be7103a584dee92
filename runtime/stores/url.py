"""A lenient parser for database URLs that keeps passwords out of errors.

A password may contain any character, raw or percent-encoded. With a raw ``/``, ``?``, ``#`` or ``@``, an RFC 3986
parser would take part of the password for the host, port or database, and quote it in errors. Here the credentials
extend to the last ``@`` before the path, and ambiguous URLs are refused. Errors and `repr` show only the scheme, hosts
and path.

References:
    PostgreSQL documentation, "Connection URIs": several hosts, no host, a socket directory as the host.
"""

import re
from collections.abc import Mapping
from urllib.parse import quote, unquote, urlencode

from ringcast.errors import ConfigError

_QUERY = re.compile(r"\?((?:[A-Za-z_][\w.-]*=[^&?]*(?:&|$))*)$")
_TAKES_AT = re.compile(r"(user|pass|host|dbname|options|ssl|\w+_name|\w+\.)\w*=")
"""Parameters whose values may contain a raw ``@``."""
_HOST = re.compile(r"(?:\[([^\[\]]+)\]|([^:\[\]]*))(?::(\d*))?")
_KEYWORD = re.compile(r"([a-z_]+)\s*=\s*(?:'((?:[^'\\]|\\.)*)'|((?:[^\s'\\]|\\.)(?:[^\s\\]|\\.)*))(?:\s+|$)")


class Url:
    """A parsed and percent-decoded URL.

    Attributes:
        scheme: The scheme, in lower case.
        user: The user name, or None.
        password: The password, or None.
        hosts: Pairs of host and port (or None). IPv6 addresses have no brackets.
        path: The path without its leading ``/``.
        query: The parameters. If a name is repeated, the last value wins.
    """

    __slots__ = ("hosts", "password", "path", "query", "scheme", "user")

    def __init__(self, address: str) -> None:
        """Parse a URL.

        Raises:
            ConfigError: If the URL is malformed or ambiguous.
        """
        self.scheme, _, rest = address.partition("://")
        self.scheme = self.scheme.lower()
        credentials, hosts, path, query = _parts(self.scheme, rest)
        user, colon, password = (credentials or "").partition(":")
        self.user: str | None = unquote(user) or None
        self.password: str | None = unquote(password) if colon else None
        self.hosts: list[tuple[str, int | None]] = []
        for one in hosts.split(",") if hosts else ():
            self.hosts.append(host_and_port(one, f"{self.scheme}://…"))
        self.path = unquote(path)
        self.query = {}
        for part in filter(None, query.split("&")):
            name, _, value = part.partition("=")
            self.query[unquote(name)] = unquote(value)

    query: Mapping[str, str]

    def __repr__(self) -> str:
        """Return the URL without credentials and parameters."""
        return f"{self.scheme}://{shown_hosts(self.hosts)}/{self.path}"

    def __str__(self) -> str:
        """Return the whole URL with standard percent-encoding, secrets included."""
        user = quote(self.user or "", safe="")
        password = "" if self.password is None else ":" + quote(self.password, safe="")
        at = "@" if user or password else ""
        query = f"?{urlencode(self.query, quote_via=quote)}" if self.query else ""
        path = f"/{quote(self.path)}" if self.path else ""
        return f"{self.scheme}://{user}{password}{at}{shown_hosts(self.hosts)}{path}{query}"


def keywords_as_url(address: str) -> str | None:
    """Return the URL for libpq's other form, ``host=db dbname=shop``, or None for any other text."""
    params: dict[str, str] = {}
    address = address.strip()
    at = 0
    while found := _KEYWORD.match(address, at):
        params[found[1]] = re.sub(r"\\(.)", r"\1", found[2] or found[3] or "")
        at = found.end()
    if at < len(address) or not params.keys() >= {"host", "dbname"}:
        return None
    return f"postgresql://?{urlencode(params, quote_via=quote)}"


def host_and_port(text: str, where: str) -> tuple[str, int | None]:
    """Split ``host:port``.

    Args:
        text: A host or bracketed IPv6 address, with an optional port.
        where: Names the source in the error. The text is never quoted, since it may be part of a password.

    Raises:
        ConfigError: If the host or port is invalid.
    """
    found = _HOST.fullmatch(text)
    if found is None or (found[3] and not 0 < int(found[3]) < 65536):
        raise ConfigError(
            f"{where}: invalid host or port. A port must be a number, and an IPv6 address needs brackets. In "
            "the user name and password, write / as %2F, ? as %3F, # as %23, @ as %40 and : as %3A"
        )
    return unquote(found[1] or found[2]), int(found[3]) if found[3] else None


def shown_hosts(hosts: list[tuple[str, int | None]]) -> str:
    """Format hosts and ports for a URL."""
    shown: list[str] = []
    for host, port in hosts:
        name = f"[{host}]" if ":" in host else quote(host, safe="") if "/" in host else host
        shown.append(name if port is None else f"{name}:{port}")
    return ",".join(shown)


def _parts(scheme: str, rest: str) -> tuple[str | None, str, str, str]:
    """Split a URL into credentials, hosts, path and query, without decoding them."""
    found = _QUERY.search(rest)
    before, query = (rest, "") if found is None else (rest[: found.start()], found[1])
    if "@" not in before and "@" in query and (not _is_place(before) or _continues_password(before, query)):
        # The ? is part of the password.
        before = rest
        query = ""
    credentials, at, place = before.rpartition("@")
    if at and "/" in credentials:
        if credentials.startswith("/") or ":" not in credentials.partition("/")[0]:
            # The @ is part of the path.
            credentials = ""
            at = ""
            place = before
        elif _is_place(credentials):
            raise ConfigError(
                f"{scheme}://…: it is unclear whether the @ ends a password or belongs to the path: write / in a "
                "password as %2F, and @ in a path as %40"
            )
    hosts, _, path = place.partition("/")
    if "?" in hosts or "?" in path:
        raise ConfigError(f"{scheme}://…: the text after the ? must have the form name=value&name=value")
    return credentials if at else None, hosts, path, query


def _is_place(text: str) -> bool:
    return all(_HOST.fullmatch(one) for one in text.partition("/")[0].split(","))


def _continues_password(before: str, query: str) -> bool:
    """Return whether ``name:123?a=b@host`` is a user and password rather than a host, port and parameters."""
    return ":" in before and any("@" in part and not _TAKES_AT.match(part) for part in query.split("&"))
