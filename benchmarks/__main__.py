"""Run a benchmark: ``python -m benchmarks [COMMAND] [ARGUMENTS]``. README.md in this folder describes them all."""

import importlib
import os
import sys
from tempfile import TemporaryDirectory

COMMANDS = {
    "page": "report.command",
    "calls": "calls.command",
    "arrays": "calls.arrays",
    "durable": "durable.command",
    "jobs": "jobs.command",
    "django": "jobs.task_backends",
    "isolation": "isolation",
    "state": "state",
    "peers": "calls.peers",
    "counts": "calls.counts",
    "checkpoints": "costs.checkpoints",
    "observing": "costs.observing",
    "operating": "costs.operating",
    "scraping": "costs.scraping",
    "startup": "costs.startup",
    "tracing": "costs.tracing",
    "growth": "growth.work",
    "overload": "overload.command",
    "scale": "growth.scale",
    "cluster": "growth.cluster",
    "protocol": "growth.protocol",
}
"""For each command, the module whose `main` takes the rest of the command line."""


def main(arguments: list[str]) -> int:
    """Run the command, by default ``calls``, with a bytecode cache so that no process spends time compiling."""
    if arguments in (["-h"], ["--help"]):
        print(f"{__doc__}\n\nCommands, each with its own --help: {' '.join(COMMANDS)}. The default is calls.")
        return 0
    name, *rest = arguments if arguments and arguments[0] in COMMANDS else ["calls", *arguments]
    with TemporaryDirectory() as compiled:
        if os.environ.pop("PYTHONDONTWRITEBYTECODE", None):
            os.environ["PYTHONPYCACHEPREFIX"] = compiled
        return int(importlib.import_module(f"benchmarks.{COMMANDS[name]}").main(rest))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
