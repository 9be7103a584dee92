"""`ringcast store`: creates, backs up, restores, copies and downgrades a store. These commands contact no node."""

import asyncio
import contextlib
import re
from collections.abc import Generator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ringcast._timing.clock import monotonic
from ringcast.errors import ConfigError, StoreError

from ..durable.access.file_locks import is_used
from ..logs.printable import on_lines
from ..node.store_init import initialize, unopened_store
from ..stores.address import StoreKind, file_of, kind_of, redis_url
from ..stores.backup_file import BackupSource, BackupTarget
from ..stores.transfer import Target, TransferSource, refusal, transfer
from .options import AS_JSON, Option, cluster_option, print_json
from .progress import ProgressLine
from .tables import print_line

if TYPE_CHECKING:
    from ..stores.postgresql.transfer import PostgreSQLTransfer
    from ..stores.redis.transfer import RedisTransfer
    from ..stores.sqlite.transfer import SQLiteTransfer


_LENIENT = {"allow_extra_args": True}
"""Click would quote a surplus argument, which may hold a password. `_refusing` rejects it instead."""

_STORE: Option = click.option(
    "--store",
    "address",
    metavar="ADDRESS",
    envvar="RINGCAST_STORE",
    show_envvar=True,
    help="Address of the store.  [default: the cluster's default SQLite file]",
)
_CLUSTER = cluster_option("Name of the cluster whose default store to use.")


@click.group()
def store() -> None:
    """Create, back up or restore the store, copy it to another, or prepare it for a rollback."""


@store.command(context_settings=_LENIENT)
@_STORE
@_CLUSTER
@AS_JSON
def init(address: str | None, cluster: str, as_json: bool) -> None:
    """Create the store's tables without starting a node.

    On PostgreSQL, also create the function ringcast_send, and revoke it from PUBLIC. It is safe to repeat this command,
    even while nodes are running.
    """
    with _refusing():
        chosen = unopened_store(address, cluster)
        is_new = asyncio.run(initialize(chosen))
    if as_json:
        print_json({"store": chosen.name, "created": is_new})
    else:
        print_line(f"created {chosen.name}" if is_new else f"{chosen.name} is up to date")


@store.command(context_settings=_LENIENT)
@click.argument("file")
@_STORE
@_CLUSTER
@click.option("--overwrite", is_flag=True, help="Replace FILE if it is an earlier backup.")
@AS_JSON
def backup(file: str, address: str | None, cluster: str, overwrite: bool, as_json: bool) -> None:
    """Write a snapshot of the store to FILE, and verify it.

    Nodes may keep running on SQLite and PostgreSQL. A Redis store cannot be backed up while they are writing.

    On PostgreSQL, a read-only role or a standby is enough. To read from a standby, name only that host. If the command
    is killed, it leaves a .partial file, which you can delete.
    """
    with _refusing():
        _run(_store_at(address, cluster), BackupTarget(_path(file), overwrite=overwrite), as_json)


@store.command(context_settings=_LENIENT)
@click.argument("file")
@_STORE
@_CLUSTER
@AS_JSON
def restore(file: str, address: str | None, cluster: str, as_json: bool) -> None:
    """Fill an empty store from the backup FILE, and verify it.

    The backup may come from any kind of store. Stop all nodes first.
    """
    with _refusing():
        _run(BackupSource(_path(file)), _store_at(address, cluster), as_json)


@store.command(context_settings=_LENIENT)
@click.argument("source", metavar="FROM")
@click.argument("target", metavar="TO")
@AS_JSON
def copy(source: str, target: str, as_json: bool) -> None:
    """Copy the store at the address FROM into the empty store at TO, and verify it.

    Each may be SQLite, PostgreSQL or Redis. To move a cluster, stop all its nodes first.
    """
    with _refusing():
        if _run(origin := _store_at(source), _store_at(target), as_json) or _is_open(origin):
            click.echo(
                on_lines(
                    f"Warning: nodes are using {origin.name}, and the copy lacks what they save after its start. To "
                    "move the cluster, stop them and copy again into an empty store."
                ),
                err=True,
            )


@store.command(context_settings=_LENIENT)
@_STORE
@_CLUSTER
@AS_JSON
def downgrade(address: str | None, cluster: str, as_json: bool) -> None:
    """Write all jobs in the form of ringcast 0.12, for a rollback.

    Stop the nodes of this release first, and start those of 0.12 afterwards. The command needs none of your code. If it
    is interrupted, run it again. A later upgrade converts the jobs by itself.
    """
    from ..jobs.migration.downgrade import downgrade as write_back  # Until 0.14.

    with _refusing(), contextlib.closing(ProgressLine()) as line:
        asyncio.run(_require_store(_store_at(address, cluster)))
        chosen = unopened_store(address, cluster)
        counts = asyncio.run(write_back(chosen, lambda function, jobs: line.show(function, f"jobs so far: {jobs:,}")))
    if as_json:
        print_json({"store": chosen.name, "functions": len(counts), "jobs": counts.total()})
    else:
        print_line(f"{chosen.name} is ready for ringcast 0.12 (functions: {len(counts):,}, jobs: {counts.total():,})")


async def _require_store(source: TransferSource) -> None:
    """Raise `StoreError` if no node has ever opened a store, instead of creating it."""
    async with contextlib.aclosing(source):
        await source.open()


@contextlib.contextmanager
def _refusing() -> Generator[None]:
    if click.get_current_context().args:
        raise click.UsageError("too many arguments for this `ringcast store` command; see its --help")
    try:
        yield
    except ConfigError as error:
        raise click.UsageError(on_lines(str(error))) from None
    except StoreError as error:
        raise click.ClickException(on_lines(error.args[0])) from None


def _path(file: str) -> Path:
    if file in ("", "-") or re.match(r"[\w+]+:/|memory:$", file):
        raise click.UsageError("FILE takes the path of a file; name the store with --store")
    return Path(file)


def _store_at(address: str | None, cluster: str = "") -> SQLiteTransfer | PostgreSQLTransfer | RedisTransfer:
    """Return the store that a node with this address would use. Drivers are imported only when needed."""
    name = unopened_store(address, cluster).name
    kind = kind_of(name)
    if address is None or kind is StoreKind.SQLITE:
        from ..stores.sqlite.transfer import SQLiteTransfer

        return SQLiteTransfer(file_of(name))
    assert kind is not None, "`unopened_store` refuses the store in memory"
    match kind:
        case StoreKind.POSTGRESQL:
            from ..stores.postgresql.transfer import PostgreSQLTransfer

            return PostgreSQLTransfer(address.strip())
        case StoreKind.REDIS:
            from ..stores.redis.transfer import RedisTransfer

            return RedisTransfer(redis_url(address.strip()), name)


def _is_open(end: TransferSource | Target) -> bool:
    """Return whether a node is known to have an SQLite store open."""
    with contextlib.suppress(OSError):
        return kind_of(end.name) is StoreKind.SQLITE and is_used(file_of(end.name))
    return False


def _run(source: TransferSource, target: Target, as_json: bool) -> bool:
    """Transfer, print the result, and return whether the source has changed meanwhile."""
    if _is_open(target):  # on a server, the change of the store's id stops such nodes
        raise refusal(target.name, "is in use, and nothing was written to it: stop its nodes, and name an empty store")
    began = monotonic()
    with contextlib.closing(ProgressLine()) as line:
        copied, has_changed = asyncio.run(transfer(source, target, line.show))
    seconds = round(monotonic() - began, 3)
    if as_json:
        outcome = {"verified": True, "source_changed": has_changed, "seconds": seconds}
        print_json({"from": source.name, "to": target.name, **copied.counts, **outcome})
    else:
        print_line(f"copied {source.name} to {target.name} and verified it in {seconds:.1f} s ({copied})")
    return has_changed
