"""The SQL with which applications enqueue messages in PostgreSQL. It imports no driver, as a client may have another.

References:
    PostgreSQL documentation, "Writing SECURITY DEFINER Functions Safely".
"""

import re
from typing import NamedTuple

from .enqueued_items import AFTER_ALL, CLOCK_DIGITS, HASH_DIGITS, ID_DIGITS, ID_TIME_DIGITS, ROW, WAITING
from .sql_views import literal

DATABASE = "current_database() || ' ' || extract(epoch FROM pg_postmaster_start_time())"
"""Tells one database from all others until its server restarts. Every role may evaluate it."""

FIND_STORES = f"""SELECT quote_ident(nspname), {DATABASE}, pg_table_is_visible(pg_class.oid),
    has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(pg_class.oid, 'INSERT')
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE relname = 'ringcast_item' AND relkind IN ('r', 'p') ORDER BY nspname"""
"""For each store in a database: its `Location`, whether the ``search_path`` finds it, and whether the role may send."""

KEY_TYPES = {"pg_catalog.text": "s", "bigint": "i", "pg_catalog.uuid": "u"}
"""The SQL types of an actor's key, each with the letter that stands for it in an item."""


class Location(NamedTuple):
    """Where a store's tables are.

    Attributes:
        schema: The quoted name of their schema.
        database: The value of `DATABASE` there.
    """

    schema: str
    database: str


class Limits(NamedTuple):
    """The most bytes that ``ringcast_send`` takes for the name of a class or handler, a key, and the arguments."""

    name: int
    key: int
    arguments: int


def _clock(per_second: int, digits: int) -> str:
    return f"lpad(to_hex(CAST(extract(epoch FROM clock_timestamp()) * {per_second} AS bigint)), {digits}, '0')"


def _hash(text: str) -> str:
    return f"left(encode(sha256(convert_to({text}, 'UTF8')), 'hex'), {HASH_DIGITS})"


_MICROSECONDS = _clock(1_000_000, CLOCK_DIGITS)

INSERT = f"""INSERT INTO {{schema}}.ringcast_item (id, key, value)
    SELECT '{ROW}', CAST({{0}} AS text) || {_MICROSECONDS} || CAST({{1}} AS text), CAST({{2}} AS bytea)
    WHERE {DATABASE} = CAST({{3}} AS text) RETURNING 1"""
"""Takes a key's prefix, the id, the value and `Location.database`. In another database it inserts no row."""

# A visible row whose writer is still in progress was written by this transaction, or by one of its savepoints. Their
# ids follow the transaction's own. `xmin` has only the lower 32 bits of an id, so the whole id comes from the distance.
UNCOMMITTED = f"""SELECT key, value FROM {{schema}}.ringcast_item, txid_current_if_assigned() AS own,
        LATERAL (SELECT (CAST(CAST(xmin AS text) AS bigint) - own) & {2**32 - 1} AS distance) AS writer
    WHERE id = '{ROW}' AND key > '{WAITING}' AND key < '{WAITING}{AFTER_ALL}'
        AND CASE WHEN distance < {2**31} THEN txid_status(own + distance) = 'in progress' END
    ORDER BY right(key, {CLOCK_DIGITS + ID_DIGITS})"""
"""The keys and values of the messages that the open transaction has sent, oldest first."""

# Types are qualified because temporary ones are found first, even with an empty search path.
# A restore without ACLs opens the function to PUBLIC, so it checks by itself that its caller is meant.
_FUNCTION = f"""CREATE OR REPLACE FUNCTION {{home}}.ringcast_send(
    class pg_catalog.text, key {{key_type}}, handler pg_catalog.text, arguments pg_catalog.jsonb DEFAULT '{{{{}}}}')
RETURNS pg_catalog.text LANGUAGE plpgsql SECURITY DEFINER SET search_path = '' AS $ringcast_send$
DECLARE
    key_text pg_catalog.text := '{{letter}}' || key;
    body pg_catalog.bytea := convert_to(CAST(arguments AS pg_catalog.text), 'UTF8');
    message_id pg_catalog.text := left(md5(CAST(gen_random_uuid() AS pg_catalog.text)), {ID_DIGITS - ID_TIME_DIGITS})
        || {_clock(1000, ID_TIME_DIGITS)};
    caller pg_catalog.name := coalesce(nullif(current_setting('role'), 'none'), session_user);
    own pg_catalog.oid := CAST({{signature}} AS pg_catalog.regprocedure);
BEGIN
    IF has_function_privilege('public', own, 'EXECUTE') THEN
        IF NOT EXISTS (SELECT FROM pg_catalog.pg_proc LEFT JOIN aclexplode(proacl) ON grantee <> 0
            WHERE oid = own AND (pg_has_role(caller, proowner, 'USAGE') OR pg_has_role(caller, grantee, 'USAGE'))) THEN
            RAISE 'ringcast_send: a grant to PUBLIC does not count, and the role % has no other', caller
                USING ERRCODE = 'insufficient_privilege', HINT = format('Let its owner run: GRANT EXECUTE ON FUNCTION '
                    || '%1$s TO %2$I; REVOKE ALL ON FUNCTION %1$s FROM PUBLIC;', {{signature}}, caller);
        END IF;
    END IF;
    IF class IS NULL OR key IS NULL OR handler IS NULL OR arguments IS NULL THEN
        RAISE 'ringcast_send: class, key, handler and arguments must not be NULL'
            USING ERRCODE = 'null_value_not_allowed';
    ELSIF greatest(octet_length(class), octet_length(handler)) > {{limits.name}} THEN
        RAISE 'ringcast_send: the name of a class or handler may have {{limits.name}} bytes'
            USING ERRCODE = 'program_limit_exceeded';
    ELSIF octet_length(key_text) - 1 > {{limits.key}} THEN
        RAISE 'ringcast_send: a key may have {{limits.key}} bytes; use a digest of it'
            USING ERRCODE = 'program_limit_exceeded';
    ELSIF octet_length(body) > {{limits.arguments}} THEN
        RAISE 'ringcast_send: the arguments take % bytes, and NodeConfig(max_state_bytes=%) is the most',
            octet_length(body), {{limits.arguments}}
            USING ERRCODE = 'program_limit_exceeded', HINT = 'Send the id of a row instead.';
    END IF;
    INSERT INTO {{schema}}.ringcast_item (id, key, value) VALUES (
        '{ROW}',
        '{WAITING}' || {_hash("class")}
            || {_hash("key_text")}
            || {_MICROSECONDS} || message_id,
        convert_to(CAST(json_build_array(class, key_text, handler) AS pg_catalog.text) || chr(10), 'UTF8') || body);
    RETURN message_id;
END $ringcast_send$;
"""

_CLOSE = """DO $close$
DECLARE
    made regprocedure := {signature};
    grantees text;
BEGIN
    SELECT concat_ws(', ', 'PUBLIC', string_agg(grantee::regrole::text, ', ')) INTO grantees
        FROM pg_proc, aclexplode(proacl) WHERE oid = made AND grantee NOT IN (0, proowner);
    EXECUTE format('REVOKE ALL ON FUNCTION %s FROM %s', made, grantees);
END $close$;
"""


def closing_statement(signature: str) -> str:
    """Return the statement that closes a new function to all but its owner.

    A new function is open to PUBLIC, and to the roles in its creator's default privileges. Those are looked up when
    the statement runs, because an administrator may run it in the node's place.
    """
    return _CLOSE.format(signature=literal(signature))


def function_signatures(schema: str) -> list[str]:
    """Return the names and parameter types of ``ringcast_send``, which exists once for each type of key."""
    return [
        f"{schema}.ringcast_send(text, {key_type.removeprefix('pg_catalog.')}, text, jsonb)" for key_type in KEY_TYPES
    ]


def function_definitions(home: str, schema: str, limits: Limits) -> list[str]:
    """Return the statements that create or replace the `function_signatures` of `home`, for the store in `schema`."""
    definitions: list[str] = []
    for key_type, letter in KEY_TYPES.items():
        signature = literal(f"{home}.ringcast_send(pg_catalog.text, {key_type}, pg_catalog.text, pg_catalog.jsonb)")
        definitions.append(
            _FUNCTION.format(
                home=home, schema=schema, signature=signature, key_type=key_type, letter=letter, limits=limits
            )
        )
    return definitions


def argument_limit_in(source: str) -> int | None:
    """Return the `Limits.arguments` that the source of an existing ``ringcast_send`` enforces."""
    found = re.search(r"octet_length\(body\) > (\d+)", source)
    return None if found is None else int(found[1])
