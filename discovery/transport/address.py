"""Parsing and formatting of ``"host:port"`` addresses and of the port range that a node listens on.

In the canonical form an IPv6 host is in brackets: ``"[::1]:7400"``. The parser also accepts an unambiguous IPv6 host
without brackets, a scheme prefix (``tcp://``), surrounding whitespace, and the trailing dot of a fully qualified name.
Ambiguous input is rejected.
"""

import re
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import ip_address

from ringcast._typed_text import unquoted
from ringcast.errors import ConfigError
from ringcast.security.redaction import shown_address

ADDRESS_BYTES_MAX = 100
"""Maximum length of an address: several must fit into one datagram."""

_HOST = re.compile(r"[\w.:%-]+")
"""Characters allowed in a host. Others, especially NUL, make the resolver raise unexpected exceptions."""

_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")


def host_and_port(text: str) -> tuple[str, int | None]:
    """Split an address into host and port. The port is None if the address has none.

    Raises:
        ValueError: If the text is not an address, or is longer than `ADDRESS_BYTES_MAX`.
    """
    place = unquoted(text)
    if scheme := _SCHEME.match(place):
        place = place[scheme.end() :].removesuffix("/")
    host, colon, port = place.rpartition(":")
    if (place.startswith("[") and place.endswith("]")) or not colon or _is_ipv6(place):
        host = place
        colon = ""
        port = ""
    elif ":" in host and not _is_ipv6(host.removeprefix("[").removesuffix("]")):
        host = ""
    host = host.removeprefix("[").removesuffix("]")
    if host.endswith(".") and (host.lower() == "localhost." or _is_ip(host[:-1])):
        host = host[:-1]
    is_port = port.isascii() and port.isdigit() and int(port) < 65536 if colon else True
    if not (_HOST.fullmatch(host) and is_port):
        why = ": a user name is not allowed" if "@" in text else ""
        raise ValueError(f"{shown_address(text)!r} is not of the form 'host:port'{why}")
    if len(text.encode("utf-8", "surrogatepass")) > ADDRESS_BYTES_MAX:
        raise ValueError(f"{shown_address(text)!r} is longer than {ADDRESS_BYTES_MAX} bytes")
    return host, int(port) if colon else None


@lru_cache(maxsize=1024)  # every membership message names its sender's address
def split_address(text: str) -> tuple[str, int]:
    """Return host and port of ``"host:port"``.

    Raises:
        ValueError: If it is not of that form, or longer than `ADDRESS_BYTES_MAX`.
    """
    host, port = host_and_port(text)
    if port is None:
        why = f"{shown_address(text)!r} is not of the form 'host:port': it has no port"
        if ":" in host:
            first, _, last = host.rpartition(":")
            why += f"; an IPv6 address with a port needs brackets, as in '[{host}]:7400'"
            if _is_ipv6(first) and last.isdecimal():
                why += f" or '[{first}]:{last}'"
        raise ValueError(why)
    return host, port


def _is_ip(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def _is_ipv6(host: str) -> bool:
    return host.count(":") > 1 and _is_ip(host)


def join_address(host: str, port: int) -> str:
    """Return ``"host:port"``, with brackets around an IPv6 host."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_loopback(host: str) -> bool:
    """Return whether the host is a loopback address or ``localhost``. Names are not resolved."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def is_wildcard(host: str) -> bool:
    """Return whether the host stands for all interfaces, such as 0.0.0.0."""
    try:
        return ip_address(host).is_unspecified
    except ValueError:
        return False


@dataclass(frozen=True, slots=True)
class ListenOn:
    """A host to listen on and the ports to try in order. Port 0 means any free port."""

    host: str
    first_port: int
    last_port: int

    @classmethod
    def parse(cls, text: str) -> ListenOn:
        """Parse ``"host:port"`` or ``"host:first-last"``.

        Raises:
            ConfigError: If the text has neither form.
        """
        # A host may contain a dash too: only a dash between two numbers marks a port range.
        first, dash, last = unquoted(text).rpartition("-")
        is_range = dash and last.isascii() and last.isdigit() and first.rpartition(":")[2].isdigit()
        why = ""
        try:
            host, first_port = split_address(first if is_range else text)
            last_port = int(last) if is_range else first_port
        except ValueError as error:
            first_port = 1
            last_port = 0
            host = ""
            why = f"; {error}" if "IPv6" in str(error) else ""
        if last_port < first_port or last_port > 65535 or (is_range and first_port == 0):
            raise ConfigError(
                f"listen={shown_address(text)!r}: takes 'host:port' (port 0: any free one) "
                f"or 'host:first-last' (the first free one), such as '127.0.0.1:0' or '0.0.0.0:7400-7419'{why}"
            )
        return cls(host, first_port, last_port)

    @property
    def ports(self) -> range:
        """The ports to try, in order."""
        return range(self.first_port, self.last_port + 1)
