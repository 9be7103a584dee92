"""``manage.py ringcast``: the `ringcast` command, with the project's settings."""

import argparse
import contextlib
import sys
from collections.abc import Sequence
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.utils.module_loading import autodiscover_modules

from ....runtime import framework
from ....runtime.cli.application import with_variables
from ....runtime.cli.commands import cli
from ....runtime.cli.up import CommandProgram
from ....system.terminal import print_utf8


class Command(BaseCommand):  # type: ignore[misc]  # Django has no annotations
    """Passes its arguments on to the `ringcast` command."""

    help = "Runs a ringcast command, such as `up` or `status`, with the project's settings."
    requires_system_checks = ()

    def run_from_argv(self, argv: list[str]) -> None:
        """Run from the command line. Django's own parser would answer ``--help``, and reject the other options."""
        parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
        parser.add_argument("--settings")  # Django has already applied these two.
        parser.add_argument("--pythonpath")
        options, arguments = parser.parse_known_args(argv[2:])

        # The workers of `up --workers` start as this process did, because manage.py may prepare the environment.
        python_arguments = sys.orig_argv[1 : len(sys.orig_argv) - len(sys.argv) + 1]
        path_option = [] if options.pythonpath is None else [f"--pythonpath={options.pythonpath}"]
        print_utf8()
        _run(arguments, CommandProgram((*python_arguments, "ringcast", *path_option)))

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        """Take any arguments from ``call_command``."""
        parser.add_argument("args", nargs=argparse.REMAINDER)

    def handle(self, *args: str, **options: Any) -> None:
        """Run from ``call_command``, which expects an exception instead of an exit."""
        try:
            with contextlib.redirect_stdout(options.get("stdout") or sys.stdout):
                _run(args, CommandProgram(("-m", "django", "ringcast")))
        except SystemExit as end:
            if end.code:
                raise CommandError(f"the ringcast command has exited with {end.code}", returncode=end.code) from None


def _run(arguments: Sequence[str], program: CommandProgram) -> None:
    """Run the command, and raise `SystemExit`."""
    command = arguments[0] if arguments else None
    if command in ("up", "check"):
        autodiscover_modules("tasks", "jobs")

    # A node asks the framework for its store, but `store` has no node. Other commands must not get the variable,
    # because it has the password and their subprocesses would inherit it.
    assert framework.installed is not None
    address = framework.installed.store_address() if command == "store" else None
    with with_variables({"RINGCAST_STORE": address}):
        defaults = {"check": {"application": "ringcast:Node"}}
        cli.main(list(arguments), prog_name="manage.py ringcast", obj=program, default_map=defaults)
