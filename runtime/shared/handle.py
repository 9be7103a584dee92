"""The base of the handles of queues and dicts, and the checks of their keys and options."""

import hashlib
import math
from typing import Any, NoReturn

from ...actors.keys import plain_key
from ...discovery.partitions.ring import check_key
from .shared import Shared
from .shared_format import SharedFormat

KEY_MAX = 400
"""Characters above which a key is stored as a digest."""


def key_text(key: object) -> str:
    """Return the unambiguous ASCII text of a key. Stored data depends on it. Raise `TypeError` for an invalid key."""
    if type(key) is not str and type(key) is not int:
        key = plain_key(key)
    check_key(key)
    text = ascii(key)
    return text if len(text) <= KEY_MAX else f"#{hashlib.blake2b(text.encode(), digest_size=32).hexdigest()}"


def checked_seconds(option: str, value: float) -> float:
    """Return `value`, or raise `ValueError` unless it is a finite duration."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < math.inf:
        raise ValueError(f"{option}={value!r:.100}: it takes a finite number of seconds, at least 0")
    return float(value)


class Handle:
    """The base of the objects through which an application uses a queue or a dict."""

    def __init__(self, shared: Shared, kind: str, name: str, of: Any, **schema: Any) -> None:
        """Describe the object; this sends nothing."""
        if unknown := schema.keys() - {"schema", "migrate"}:
            raise TypeError(f"a {kind} has no option {min(unknown)!r}")
        self.name = name
        self._shared = shared
        self._what = f"{kind} {name!r}"
        self._format = SharedFormat(shared, self._what, of, **schema)

    def __reduce__(self) -> NoReturn:
        """Raise `TypeError`: a handle is bound to its node."""
        raise TypeError(f"{self._what} cannot be sent; send its name, and open it there")

    def __repr__(self) -> str:
        """Show the kind and the name."""
        return f"<{self._what}>"
