"""Tells from the name of a row which class, job or shared object of the application it belongs to."""

from typing import Any, NamedTuple

from ....discovery.partitions.groups import BUILT_IN
from .ledger_rows import LEDGER_CLASS, function_of_row
from .row_names import actor_of_row, class_of_row, row_prefixes

_SHARED_OBJECTS = {"ringcast:Dict": "dict", "ringcast:Queue": "queue", "ringcast:Log": "topic"}
"""The built-in classes that store shared objects. An actor's key is the object's name, or begins with it."""

_PREFIXES = tuple(prefix for class_name in _SHARED_OBJECTS for prefix in row_prefixes(class_name))


class OwnerOfRow(NamedTuple):
    """The class or shared object that has a row.

    Attributes:
        name: The class's name, or a text such as ``queue 'mails'``. Empty for a row that ringcast keeps for itself.
        prefix: A beginning of the row's name, with which only rows of that owner begin.
    """

    name: str
    prefix: str


class ProjectClaims(NamedTuple):
    """The `OwnerOfRow` names that projects have claimed in their shared default store, as one project sees them.

    Attributes:
        own: The names that this project has claimed.
        of_others: Those that other projects have.
        first: Those with which this project has first come. Empty if it has yet to come.
    """

    own: frozenset[str]
    of_others: frozenset[str]
    first: frozenset[str]

    def is_later(self, name: str) -> bool:
        """Return whether the project had claimed its names before it had this one."""
        return bool(self.first) and name not in self.first


def owner_of_row(row: str) -> OwnerOfRow:
    """Return the owner of the row with this name."""
    class_name = class_of_row(row)
    if class_name == LEDGER_CLASS:
        return OwnerOfRow(function_of_row(row) or "", row)
    if (kind := _SHARED_OBJECTS.get(class_name)) is None:
        prefix = next(filter(row.startswith, row_prefixes(class_name)), row)
        is_of_application = class_name != row and not class_name.startswith(BUILT_IN)
        return OwnerOfRow(class_name if is_of_application else "", prefix)

    key: Any = (actor_of_row(row) or (class_name, None))[1]
    name: object = key if key is None or isinstance(key, str | int) else key[0]
    is_of_application = isinstance(name, str) and not name.startswith(BUILT_IN)
    return OwnerOfRow(f"{kind} {name!r}" if is_of_application else "", row)


def shared_object_of_row(row: str) -> str:
    """Return the `OwnerOfRow` name of the application's shared object that has a row, or else an empty string."""
    return owner_of_row(row).name if row.startswith(_PREFIXES) else ""
