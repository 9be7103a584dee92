"""`ringcast check`: says whether the imported code can continue from what is stored. It talks to no node."""

import asyncio
import contextlib
import functools
import os
import sqlite3
import sys
import traceback
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO

import click

from ringcast.errors import ConfigError, StoreError
from ringcast.security.private import is_dry_run

from ..logs.printable import as_json as json_line
from ..logs.printable import on_lines
from ..node.default_store import DefaultStore
from ..node.store_option import store_option
from ..reports.wording import counted
from ..run import run_on_new_loop
from ..stores.backup_file import BackupSource
from .application import loaded_node
from .options import AS_JSON, Seconds, checked_application
from .progress import ProgressLine
from .tables import print_line, print_sentence
from .up import imported

if TYPE_CHECKING:
    from ..check.report import CheckReport, ProblemGroup
    from ..check.snapshot import StoreSnapshot
    from ..node.node import Node
    from ..stores.transfer import TransferSource


PATIENCE = 60
"""The default of ``--timeout``."""


class CheckFailed(click.ClickException):
    """The check could not be made. Exit code 1 is reserved for findings."""

    exit_code = 2


@click.command(context_settings={"allow_extra_args": True})
@click.option(
    "--node",
    "application",
    metavar="MODULE:NAME",
    callback=checked_application,
    required=True,
    help="The application's Node, or a function that returns it. It is not started.",
)
@click.option("--store", "address", metavar="ADDRESS", help="Read this store instead of the node's own.")
@click.option("--backup", metavar="FILE", help="Read a file of `ringcast store backup` instead of a store.")
@click.option(
    "--sample",
    metavar="N",
    type=click.IntRange(0, sys.maxsize),
    help="Load only N states of each class. All runs, reminders and messages are still checked.",
)
@click.option(
    "--timeout",
    metavar="SECONDS",
    type=Seconds(0, min_open=True),
    default=PATIENCE,
    show_default=True,
    help="How long the replay of a run may make no progress.",
)
@click.option("--strict", is_flag=True, expose_value=False, help="Has no effect, because the check is always strict.")
@click.option(
    "--allow",
    metavar="NAME",
    multiple=True,
    help="Accept the findings of this class or step. In a step's name, * matches any text. May be repeated.",
)
@AS_JSON
def check(
    application: str,
    address: str | None,
    backup: str | None,
    sample: int | None,
    timeout: float,
    allow: tuple[str, ...],
    as_json: bool,
) -> None:
    """Check that this code can continue from what is stored.

    Replays each open run up to its first new step, loads each state, and compares reminders and undelivered messages
    with their handlers. Run it with the new code before a deployment, and with the old code before a rollback.

    It joins no cluster, writes nothing, and runs no step, hook, middleware, reminder or delivery. Imports, providers,
    constructors, migrations, conditions and the code between steps do run.

    The store is first copied to a private file in $TMPDIR. Reading it needs SELECT on ringcast's tables in PostgreSQL,
    or ~ringcast:* +@read +@connection in Redis. Findings contain keys and errors, so treat the output like a log.

    Exits with code 1 for a finding, with 0 for none, and with 2 if it could not check.
    """
    from ..check.report import CheckReport

    if click.get_current_context().args:  # click would quote the argument, which may hold a password
        raise click.UsageError("too many arguments; name a store with --store")
    if address is not None and backup is not None:
        raise click.UsageError("give either --store or --backup")
    report = CheckReport(allowed_names=allow)
    output = _reserve_stdout() if as_json else sys.stdout
    # What the application prints must not get into the result.
    with failing_check(), contextlib.redirect_stdout(sys.stderr):
        node = _load_node(application)
        source = _source(node, address, backup)
        is_own = address is None and backup is None
        run_on_new_loop(check_source(node, source, report, sample=sample, patience=timeout, is_own=is_own))

    for name in sorted(report.unused_names):
        click.echo(f"Note: --allow {name!r} matches nothing that it could accept.", err=True)
    if as_json:
        document = {
            "source": source.name,
            "checked": report.checked,
            "findings": [group.as_document() for group in report.findings],
            "warnings": [],
            "allowed": [group.as_document() for group in report.allowed],
            "unchecked": [group.as_document() for group in report.unchecked],
        }
        click.echo(json_line(document), file=output)
    else:
        print_report(report, source.name)
    sys.exit(report.exit_code)


@contextlib.contextmanager
def failing_check() -> Generator[None]:
    """Turn whatever keeps a check from its result into `CheckFailed`."""
    try:
        yield
    except (ConfigError, StoreError, click.ClickException) as error:
        raise CheckFailed(on_lines(str(error.args[0]))) from None
    except sqlite3.Error as error:
        raise CheckFailed(f"the check needs room for a copy of the store in $TMPDIR: {error}") from None
    except KeyboardInterrupt:
        raise CheckFailed("the check was interrupted before it had a result; run it again") from None
    except Exception, SystemExit, asyncio.CancelledError:  # such as from the function that makes the node
        raise CheckFailed(on_lines(f"the check has failed:\n{traceback.format_exc().rstrip()}")) from None


def _reserve_stdout() -> TextIO:
    """Return a stream to stdout, and send all other output to stderr until the process ends.

    Subprocesses and C libraries write to the descriptor itself, and `atexit` functions print after the result.
    """
    stdout = sys.__stdout__
    if stdout is None or stdout is not sys.stdout or stdout.isatty():
        return sys.stdout
    stdout.flush()
    reserved = os.dup(stdout.fileno())
    os.dup2(sys.stderr.fileno(), stdout.fileno())
    return open(reserved, "w", encoding="utf-8", closefd=False)


def _load_node(application: str) -> Node:
    token = is_dry_run.set(True)
    try:
        return loaded_node(application, imported(application))
    finally:
        is_dry_run.reset(token)


def _source(node: Node, address: str | None, backup: str | None) -> TransferSource:
    from ..check.sources import source_of

    if backup is not None:
        if "://" in backup:  # an error would quote it with its password
            raise ConfigError("--backup takes the path of a file; name a store with --store")
        return BackupSource(Path(backup))
    store = node._options.store if address is None else store_option(address, node.cluster, is_local=True)
    return source_of(store() if callable(store) else store)


async def check_source(
    node: Node,
    source: TransferSource,
    report: CheckReport,
    *,
    sample: int | None = None,
    patience: float,
    is_own: bool,
    is_for_all_nodes: bool = False,
) -> None:
    """Fill the report; see `CheckOptions`. `is_own` says that the source is the node's own store."""
    from ..check.checker import STALLED_MAX, CheckOptions, DeploymentChecker
    from ..check.snapshot import StoreSnapshot

    # A replay that had to queue for a thread would look to the engine like one that has lost its way.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(STALLED_MAX + 1))
    store = node._options.store
    project = store.of_project() if is_own and isinstance(store, DefaultStore) else None
    claims = None if project is None else await project.claims()
    with contextlib.closing(StoreSnapshot(claims)) as snapshot, contextlib.closing(ProgressLine()) as progress:
        await snapshot.fill(source, lambda count: progress.show("reading", counted(count, "record")))
        options = CheckOptions(sample, patience, getattr(source, "unsettled_rows", ()), is_for_all_nodes)
        checker = DeploymentChecker(node, snapshot, options, report)
        await checker.run(lambda count: progress.show("checking", f"{count:,} of {snapshot.row_count:,} rows"))
        checker.check_providers()
        checker.check_classes()
        # The nodes of a deployment have the store already. A check could take them for another cluster.
        await _check_store(node, source, snapshot, report, is_own=is_own and not is_for_all_nodes)


async def _check_store(
    node: Node, source: TransferSource, snapshot: StoreSnapshot, report: CheckReport, *, is_own: bool
) -> None:
    """Report why the store itself would be refused. `is_own` says that the source is the node's own store."""
    from ..check.other_clusters import shared_classes
    from ..check.report import CheckProblem, ProblemKind

    store = node._options.store
    objection: str = getattr(source, "objection", "")
    if is_own and isinstance(store, DefaultStore):
        objection = store.refusal(is_serving=True)
    if objection:
        report.add(source.name, None, CheckProblem(ProblemKind.STORE, objection))
    if is_own:
        new_reader: Any = functools.partial(_source, node, None, None)
        for name, problem in await shared_classes(node._options, source.name, snapshot, new_reader):
            report.add(name, None, problem)


def print_report(report: CheckReport, source_name: str) -> None:
    """Print a report for people."""
    _print_groups(report.findings, "")
    _print_groups(report.allowed, "Allowed: ")
    _print_groups(report.unchecked, "Not checked: ")
    *first, last = (counted(count, plural.removesuffix("s")) for plural, count in report.checked.items())
    print_line(f"Checked {', '.join(first)} and {last} in {source_name}.")
    clean = "No findings, but see above for what was not checked." if report.unchecked else "No findings."
    verdicts = {0: clean, 1: f"{counted(len(report.findings), 'finding')}.", 2: "The check is incomplete."}
    print_line(verdicts[report.exit_code], bad=report.exit_code != 0)


def _print_groups(groups: list[ProblemGroup], heading: str) -> None:
    class_name = None
    for group in groups:
        if group.class_name != class_name:
            class_name = group.class_name
            print_sentence(heading + class_name, "bold")
        lead = f"  {group.count:,} x "
        indent = " " * len(lead)
        print_sentence(group.cause, lead=lead)
        keys = ", ".join(f"{key!r:.200}" for key in group.keys)
        if keys:
            print_sentence(f"{'Keys' if group.count == len(group.keys) else 'Keys include'}: {keys}", lead=indent)
        if group.remedy:
            print_sentence(group.remedy, lead=indent)
        click.echo()
