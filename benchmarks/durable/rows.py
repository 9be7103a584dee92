"""The comparisons of the durable benchmark."""

from typing import Any

from benchmarks.calls.rows import KEYS, Row, Work

from .loads import CALLERS

SENDERS = 1_500

RELEASED = "8f42bf3a"
"""The last release without `send` and `context.transaction`."""


def _rows() -> dict[str, Row]:
    def near(load: str, system: str) -> Work:
        return Work("saved", load, system)

    def with_sql(name: str, setting: str, load: str, system: str) -> Row:
        baseline = {"new": "one `INSERT`"}.get(load, "one `UPDATE`")
        return Row(name, Work(setting, load, system), baseline, (Work(setting, load, "update"),))

    def with_lock(name: str, setting: str) -> Row:
        return Row(name, Work(setting, "hot", "plain"), "`SELECT … FOR UPDATE`", (Work(setting, "locked", "update"),))

    asked, many = (near("hot", "shared"),), f"{KEYS:,} keys"
    rows = {
        "One hot key": with_sql("hot-plain", "saved", "hot", "plain"),
        "One hot key, 1 ms away": with_sql("hot-plain-far", "saved-far", "hot", "plain"),
        "One hot key, against a row's lock": with_lock("hot-locked", "saved"),
        "The same, 1 ms away": with_lock("hot-locked-far", "saved-far"),
        "One hot key with `shares_commit`": with_sql("hot-shared", "saved", "hot", "shared"),
        "One hot key with `shares_commit`, 1 ms away": with_sql("hot-shared-far", "saved-far", "hot", "shared"),
        "One hot key with `shares_commit` and idempotency keys": Row(
            "idempotent-shared", near("idempotent", "shared"), "without keys", asked
        ),
        f"{SENDERS:,} actors `send` to one with `shares_commit`": Row(
            "sent-shared", near("sent", "shared"), "asks", asked
        ),
        many: with_sql("many-near", "saved", "many", "plain"),
        f"{many}, 1 ms away": with_sql("many-far", "saved-far", "many", "plain"),
        "The first call to a new key": with_sql("new", "saved", "new", "plain"),
        f"{many}, from a `Client`": Row(
            "client", near("many", "plain client"), "from a node", (near("many", "plain node"),)
        ),
        "A FastAPI route on one hot key with `shares_commit`": with_sql("web-shared", "web", "hot", "shared"),
        "The same route, 1 ms away": with_sql("web-shared-far", "web-far", "hot", "shared"),
        "The same route, beside the most that the web server can do": Row(
            "web-ceiling", Work("web", "hot", "shared"), "nothing saved", (Work("web", "hot", "unsaved"),)
        ),
        "A pydantic model each way, nothing saved, 256 callers": Row(
            "model", Work("remote", "model"), "casty", (Work("remote", "model", "casty"),)
        ),
    }
    loads = {"hot": "One hot key", "many": many, "alone": "Ten steps, one run at a time"}
    loads["together"] = f"Ten steps, {CALLERS} runs at once"
    for peer, role, where in (("DBOS", "", "in the caller's process"), ("Restate", " node", "in another process")):
        for load, title in loads.items():
            kind = "plain" if load in ("hot", "many") else "steps"
            name = f"{peer.lower()}-{load if kind == 'plain' else f'steps-{load}'}"
            theirs = (near(load, peer.lower()),)
            goal = 12 if name == "dbos-steps-together" else None
            rows[f"{title}, {where}"] = Row(name, near(load, kind + role), peer, theirs, at_least=goal)
    for load, goal in (("alone", 2), ("together", 10)):
        row = Row(f"dbos-handles-{load}", near(load, "handles"), "DBOS", (near(load, "dbos"),), at_least=goal)
        rows[f"{loads[load]}, through `start` and `result`"] = row
    return rows | _with_tables()


def _with_tables() -> dict[str, Row]:
    """Return the rows about one commit for the application's tables and its actors."""

    def beside_dbos(load: str, **more: Any) -> Row:
        theirs = (Work("saved-tables", load, "dbos"),)
        return Row(f"tables-{load}", Work("saved-tables", load), "DBOS", theirs, **more)

    large, small = (Work("saved-backlog", "drain", count) for count in ("100000", "10000"))
    released = (Work("saved", "many", RELEASED),)
    return {
        "What `send` adds to a transaction": Row(
            "tables-trips", Work("saved-tables", "trips"), at_most=1, unit="round trips"
        ),
        "From a commit to its handler's start": beside_dbos("delay", is_time=True, at_most=0.33),
        f"A transaction sends a workflow that inserts a row, {CALLERS} at once": beside_dbos("send", at_least=3),
        f"Ten steps that each insert a row, {CALLERS} runs at once": beside_dbos("steps", at_least=2),
        "Draining 100,000 messages that were sent while no node ran": Row(
            "tables-drain", large, "10,000", (small,), is_time=True, at_most=12, rounds=1
        ),
        f"{KEYS:,} keys, using neither `send` nor `transaction`": Row(
            "tables-unused", Work("saved", "many", "plain"), "release 0.4.0", released, at_least=0.95
        ),
    }


ROWS = _rows()
"""Each row by its title."""
