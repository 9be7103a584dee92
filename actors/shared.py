"""`SharedAccess`: the base of the mixins that give `Node` and `Context` their locks, topics and other shared objects.

A mixin declares the signature, documentation and result type once. The runtime loads the implementation on first use.
"""

from abc import ABC, abstractmethod
from typing import Any

NAME_MAX = 200
"""Maximum characters in the name of a shared object."""


class SharedAccess(ABC):
    """Creates handles to shared objects."""

    __slots__ = ()

    @abstractmethod
    def _open(self, what: str, /, *args: Any, **options: Any) -> Any:
        """Create the handle that the runtime's catalog lists as `what`."""


def checked_name(what: str, name: str) -> str:
    """Return `name` if it can name a shared object. `what` is the kind of object, for errors.

    Raises:
        TypeError: If it is not a string.
        ValueError: If it is empty, too long or not printable.
    """
    if not isinstance(name, str):
        raise TypeError(f"the name of a {what} must be a string, not {name!r:.100}")
    if not 0 < len(name) <= NAME_MAX or not name.isprintable():
        raise ValueError(f"the name of a {what} must have 1 to {NAME_MAX} printable characters: {name!r:.100}")
    return str.__str__(name)  # a plain string, also for a member of a `StrEnum`
