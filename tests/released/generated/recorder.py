"""An interpreter with one commit's ringcast, which plays seeds on request.

`Recorder` starts this module as a program. Requests and answers are lines of JSON on its standard streams.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.released.generated.comparison import Effects


class Recorder:
    """The process of one commit."""

    def __init__(self, code: Path, folder: Path) -> None:
        """Start the process with the ringcast of `code`, in a `folder` that does not exist yet."""
        # The process imports this module too, and does not need the libraries that these two import.
        from tests.released.behaviour import python_with
        from tests.released.check import CHECKOUT

        python = python_with(code, folder)
        # The programs are the checkout's on both sides. The checkout itself cannot be the working directory, because
        # its ringcast would then be found first.
        (folder / "tests").symlink_to(CHECKOUT / "tests")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGCAST_")}
        environment |= {"RINGCAST_LOG": "critical", "PYTHONHASHSEED": "0", "PYTHONPATH": ""}
        self._process = subprocess.Popen(
            [python, "-m", __name__, code],
            cwd=folder,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def ask(self, job: str, *args: object) -> Effects:
        """Have the process do one of the jobs of `do`, and return the effects."""
        assert self._process.stdin
        assert self._process.stdout
        print(json.dumps([job, *args]), file=self._process.stdin, flush=True)
        answer = self._process.stdout.readline()
        if not answer:
            raise RuntimeError(f"the process has ended during {job}{args}; its traceback is above")
        effects: Effects = json.loads(answer)
        return effects

    def close(self) -> None:
        """End the process."""
        self._process.kill()
        self._process.communicate()


def serve(code: Path) -> None:
    """Answer requests until there are no more."""
    import ringcast

    if not Path(ringcast.__file__).resolve().is_relative_to(code.resolve()):
        sys.exit(f"ringcast comes from {ringcast.__file__} instead of {code}, so nothing would be compared")
    for line in sys.stdin:
        job, *args = json.loads(line)
        print(json.dumps(do(job, args)), flush=True)


def do(job: str, args: list[Any]) -> Effects:
    """Do one job. Its module is imported only now, because the process that asks needs no ringcast."""
    if job == "trees":
        from tests.released.generated import trees

        return trees.record(*args)

    from tests.released.generated import workflows

    if job == "begin":
        workflows.begin(*args)
        return {}
    return workflows.record(*args)


if __name__ == "__main__":
    serve(Path(sys.argv[1]))
