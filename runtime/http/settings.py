"""Validates the HTTP address and reads the token."""

import os
import re

from ringcast.errors import ConfigError
from ringcast.security.private import path_of, read_private
from ringcast.security.redaction import shown
from ringcast.security.variables import variable

from ...discovery.transport.address import split_address

TokenFile = str | os.PathLike[str] | None


def parse_address(address: str) -> tuple[str, int]:
    """Return the host and the port, or raise `ConfigError`."""
    try:
        return split_address(address)
    except ValueError, TypeError, AttributeError:
        raise ConfigError(f'http={shown(address)}: it takes "host:port", such as "127.0.0.1:7480"') from None


def read_token(file: TokenFile) -> str | None:
    """Return the token in `file`, or in the file that ``RINGCAST_HTTP_TOKEN_FILE`` names; None if there is no file.

    Raises:
        ConfigError: If the file is unreadable, open to other users, or holds no token.
    """
    file = file if file is not None else variable("RINGCAST_HTTP_TOKEN_FILE")
    if file is None:
        return None
    if not isinstance(file, str | os.PathLike):
        raise ConfigError("the HTTP token is read from a file: give that file's path")
    token = read_private(path_of(file), "the HTTP token", is_token=True).strip()
    if not re.fullmatch(rb"[ -~]{1,1000}", token):
        raise ConfigError(f"the HTTP token {file} must be one line of ASCII; make one with `openssl rand -hex 24`")
    return token.decode()
