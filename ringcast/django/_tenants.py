"""Keeps the schema that a job chooses through django-tenants from all other work on the same connections.

That library remembers the schema in Django's connection object, which outlives even the closing of its connection.
"""

import contextlib
from collections.abc import Generator
from typing import Any

from django.db import connections


@contextlib.contextmanager
def restored_schemas() -> Generator[None]:
    """Undo the block's changes of this thread's schemas. What a ``job_initializer`` has chosen stays."""
    before = {database.alias: (database.tenant, database.include_public_schema) for database in _with_tenants()}
    try:
        yield
    finally:
        for database in _with_tenants():
            chosen = before.get(database.alias)
            if chosen is None:
                database.set_schema_to_public()
            elif database.tenant is not chosen[0] or database.include_public_schema != chosen[1]:
                database.set_tenant(*chosen)  # It empties the cache of content types, so it is not called in vain.


@contextlib.contextmanager
def public_schemas() -> Generator[None]:
    """Begin the block in the public schema, as a worker would, and then return to this thread's schemas."""
    with restored_schemas():
        for database in _with_tenants():
            database.set_schema_to_public()
        yield


def _with_tenants() -> list[Any]:
    return [database for database in connections.all(initialized_only=True) if hasattr(database, "set_tenant")]
