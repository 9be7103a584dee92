"""Creates the SQL views of the SQLite store; see `sql_views`."""

import sqlite3

from ..sql_views import JSON_ITEM, literal, quoted, rows_with

# It calls no JSON function, so every SQLite that can open the store can read the view.
_VIEW = f"""CREATE VIEW {{name}} AS
    SELECT substr(lines, 1, instr(lines, char(10)) - 1) AS key, substr(lines, instr(lines, char(10)) + 1) AS state
    FROM (SELECT CAST(value AS TEXT) AS lines FROM ringcast_item
        WHERE key = '{JSON_ITEM}' AND id >= {{low}} AND id < {{high}})"""
_INDEX = f"CREATE INDEX IF NOT EXISTS ringcast_item_json ON ringcast_item (key, id) WHERE key = '{JSON_ITEM}'"


def create_view(name: str, prefix: str, connection: sqlite3.Connection) -> str:
    """Create a view unless it exists. Return why that is impossible, or an empty string."""
    low, high = map(literal, rows_with(prefix))
    found = connection.execute("SELECT type, sql FROM sqlite_master WHERE name = ? COLLATE NOCASE", (name,)).fetchone()
    if found is None:
        connection.execute(_VIEW.format(name=quoted(name), low=low, high=high))
    elif found[0] != "view" or f"'{JSON_ITEM}' AND id >= {low}" not in found[1]:
        return f"has another {found[0]} named {quoted(name)}, which is left as it is: drop it, or choose another name"
    connection.execute(_INDEX)
    return ""


def has_json(prefix: str, connection: sqlite3.Connection) -> bool:
    """See `JSONStore`. The index comes with the first view."""
    if connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'ringcast_item_json'").fetchone() is None:
        return False
    query = f"SELECT 1 FROM ringcast_item WHERE key = '{JSON_ITEM}' AND id >= ? AND id < ? LIMIT 1"
    return connection.execute(query, rows_with(prefix)).fetchone() is not None
