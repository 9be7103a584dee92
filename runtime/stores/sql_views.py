"""The part of a store that shows states to SQL. PostgreSQL and SQLite have it.

A row of a view is the item `JSON_ITEM` of an actor's own row, so it is written, removed and copied with that. Its value
is two lines of JSON in UTF-8: the actor's key, and its state.
"""

from typing import Protocol, cast

from ringcast.errors import ConfigError

from .interfaces import Store
from .opting_in import not_own

JSON_ITEM = "^json"


class ViewStore(Store, Protocol):
    """A store with SQL views. As for `IndexStore`, the class that defines `write` must have the method."""

    async def create_view(self, name: str, prefix: str) -> None:
        """Create a read-only view of the rows whose ids start with `prefix`, unless that very view exists.

        Raises:
            StoreError: If the store is unavailable, the name is taken, or the role lacks the right.
        """
        ...


class JSONStore(Protocol):
    """A store that can tell whether a class has left JSON behind."""

    async def has_json(self, prefix: str) -> bool:
        """Return whether the store has had a view, and a row whose id starts with `prefix` has a `JSON_ITEM`."""
        ...


def with_views(store: Store) -> ViewStore:
    """Return the store, or raise `ConfigError` if it has no views."""
    if not_own(store, ["create_view"]):
        what = "Redis" if store.name.startswith("redis") else "this store"
        raise ConfigError(
            f"{what} ({store.name}) has no SQL views: use PostgreSQL or SQLite, or `ringcast state export`"
        )
    return cast("ViewStore", store)


def quoted(name: str) -> str:
    """Return a name as an identifier of SQL."""
    return '"' + name.replace('"', '""') + '"'


def literal(text: str) -> str:
    """Return a text as a constant of standard SQL, in which a backslash means nothing."""
    return "'" + text.replace("'", "''") + "'"


def rows_with(prefix: str) -> tuple[str, str]:
    """Return the bounds ``low <= id < high`` of the ids with a prefix."""
    return prefix, prefix[:-1] + chr(ord(prefix[-1]) + 1)
