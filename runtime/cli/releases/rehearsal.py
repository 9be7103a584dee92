"""Tries a release in a subprocess, which does all that ``ringcast up`` does before it starts its node.

The subprocess is the worker's own command with ``--rehearse``. It reads its *order* from standard input as JSON:

    digest     the release, which is installed
    cluster    if present, the cluster that the release's node must belong to
    check      if present, run `ringcast check` too; see `store_check`

It writes its result to the file that the order names, because the application may print anything.
"""

import asyncio
import contextlib
import json
import os
import sys
import tempfile
import warnings
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, Any

import click

from ringcast.errors import ConfigError, RingcastError
from ringcast.security.private import is_dry_run

from ....actors.actor import imported_types
from ...node.node import Node
from ...reports.wording import listed
from .archive import ReleaseArchive

OUTPUT_SHOWN = 1000
"""The most bytes that are reported of what a subprocess has printed before it died."""


async def rehearse(
    arguments: Sequence[str], environment: Mapping[str, str], folder: str, order: Mapping[str, Any], limit: float | None
) -> str:
    """Run Python with `arguments` in `folder` for at most `limit` seconds, and return the report of its check.

    Raises:
        ConfigError: With the reason, if the release fails.
    """
    # Unlike with a pipe, nothing waits for a process that the import has started, and that keeps the output open.
    with tempfile.TemporaryDirectory(prefix="ringcast-") as scratch, tempfile.TemporaryFile() as output:
        result = Path(scratch, "result")
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            *arguments,
            stdin=asyncio.subprocess.PIPE,
            stdout=output,
            stderr=output,
            env=dict(environment),  # uvloop takes no other mapping
            cwd=folder,
        )
        try:
            async with asyncio.timeout(limit):
                await process.communicate(json.dumps({**order, "result": str(result)}).encode())
        except TimeoutError:
            raise ConfigError(f"its import has not ended within {limit:g} s") from None
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            code = await process.wait()
        return _report_in(result, output, code)


def _report_in(result: Path, output: IO[bytes], code: int) -> str:
    if not result.exists():
        output.seek(max(output.seek(0, os.SEEK_END) - OUTPUT_SHOWN, 0))
        printed = output.read().decode(errors="replace")
        raise ConfigError(f"the process that imported it has ended with code {code}\n{printed}".strip())
    outcome: dict[str, str] = json.loads(result.read_bytes())
    if "failure" in outcome:
        raise ConfigError(outcome["failure"])
    return outcome["report"]


def carry_out(order: Mapping[str, Any], load: Callable[[str], Node]) -> None:
    """Be the subprocess. `load` takes a digest, imports that release, and returns its node."""
    try:
        outcome = {"report": _try(order, load)}
    except (RingcastError, click.ClickException, SystemExit) as error:
        outcome = {"failure": reason_of(error)}
    Path(order["result"]).write_text(json.dumps(outcome))


def _try(order: Mapping[str, Any], load: Callable[[str], Node]) -> str:
    from .store_check import check_store
    from .worker import require_deployable

    token = is_dry_run.set(True)
    try:
        node = load(order["digest"])
    finally:
        is_dry_run.reset(token)
    require_deployable(node._options)
    if order.get("cluster", node.cluster) != node.cluster:
        raise ConfigError(
            f"its node belongs to cluster {node.cluster!r}, and this worker to {order['cluster']!r}: "
            "start the workers with --cluster"
        )
    return check_store(node, **order["check"]) if "check" in order else ""


def require_compiling(archive: ReleaseArchive) -> None:
    """Raise `ConfigError` if this Python cannot compile a module. A job may be the first to import it."""
    for name, module in archive.modules.items():
        try:
            with warnings.catch_warnings(action="ignore"):
                compile(module.source or b"", name, "exec", dont_inherit=True)
        except SyntaxError as error:
            raise ConfigError(
                f"the module {name} does not compile: {error.msg} (line {error.lineno}). "
                "Fix it, give it another suffix if it is a template, or keep it back with the line `# ringcast: local`"
            ) from None


def require_classes(archive: ReleaseArchive) -> None:
    """Raise `ConfigError` if the imported release would host nothing, although it has further modules for ringcast."""
    if any(imported_types(lambda cls: not cls.__module__.startswith("ringcast."))):
        return
    unimported = [
        name
        for name, module in archive.modules.items()
        if name not in sys.modules and name.startswith(archive.entry_modules) and b"ringcast" in (module.source or b"")
    ]
    if unimported:
        raise ConfigError(
            f"importing {listed(archive.entry_modules, 5)} defines no actor and no job, so the workers would host "
            f"nothing: name the modules that define them, which may be {listed(unimported, 5)}"
        )


def reason_of(error: BaseException) -> str:
    """Return what an error says to somebody who does not see its traceback."""
    if isinstance(error, click.ClickException):
        return error.message
    return str(error) if isinstance(error, RingcastError) else f"{type(error).__name__}: {error}"
