"""The types of the gateway's hooks. This module can be imported without the ``gateway`` extra."""

import enum
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from ...links.authorization import ActorName

if TYPE_CHECKING:
    from starlette.requests import Request

Authenticate = Callable[["Request"], object]
AuthorizeUser = Callable[[Any, ActorName, str], bool | str | Awaitable[bool | str]]


class Default(enum.Enum):
    """Tells an omitted hook from an explicit None."""

    OMITTED = enum.auto()
    LOOPBACK_ONLY = enum.auto()
    """`ringcast gateway` without ``--authenticate``. Unsafe in a mount, where a proxy can pass for a local user."""


OMITTED = Default.OMITTED
LOOPBACK_ONLY = Default.LOOPBACK_ONLY
MAX_BODY = 16 << 20
"""The same as the default of `client_max_message_bytes`."""
