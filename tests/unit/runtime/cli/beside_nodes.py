"""Runs a command on a thread while nodes run in the same process.

`CliRunner` does not suit that: it replaces stderr, and a node's logger would keep the replacement after it is closed.
"""

import asyncio
import contextlib
import io
from typing import NamedTuple

import click
import pytest

from ringcast.runtime.cli.commands import cli


class Result(NamedTuple):
    exit_code: object
    stdout: str
    error: str = ""


async def invoke(*words: object, **env: str) -> Result:
    def run() -> Result:
        with contextlib.redirect_stdout(io.StringIO()) as stdout, pytest.MonkeyPatch.context() as patch:
            for name, value in env.items():
                patch.setenv(name, value)
            try:
                cli.main(list(map(str, words)), standalone_mode=False)
            except click.ClickException as error:
                return Result(error.exit_code, stdout.getvalue(), error.message)
            except SystemExit as ended:
                return Result(ended.code, stdout.getvalue())
            return Result(0, stdout.getvalue())

    return await asyncio.to_thread(run)
