"""The pool of connections for the work in plain SQL, set up as a careful user would."""

from typing import Any, cast

import asyncpg

SIZE = 16
"""A node uses up to 8 connections."""


async def open_pool(database: str) -> Any:
    async def no_reset(connection: object) -> None:
        """By default, asyncpg spends a round trip on each connection that returns to the pool."""

    return await cast("Any", asyncpg).create_pool(database, min_size=SIZE, max_size=SIZE, reset=no_reset)
