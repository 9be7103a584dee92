"""Coverage-guided fuzzing of every decoder: ``python -m tests.faults.fuzz.run --seconds 60 [TARGET …]``.

Each target runs in its own process for its share of the time, starting from its files in corpus/. Inputs that crash,
hang or use too much memory are written to found/. After a fix, move the input to the target's corpus, which the tests
replay. Other new inputs stay in found/corpus/ for the next run.

Needs atheris, which the `dev` extra installs where it has a wheel: on Python 3.14, which `make fuzz` therefore uses.
"""

from __future__ import annotations

import argparse
import importlib
import importlib.util
import multiprocessing
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
FOUND = HERE / "found"
MEMORY_MB = 768
"""The memory limit of the whole process, including the interpreter and atheris."""
LONGEST = 1 << 16
HANG = 10
"""Seconds after which an input counts as a hang."""


def main() -> int:
    """Fuzz the targets one after the other; return 1 if one has found something."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=60, help="for all targets together (default 60)")
    parser.add_argument("targets", nargs="*", metavar="TARGET")
    options = parser.parse_args()
    if importlib.util.find_spec("atheris") is None:
        print("atheris is not installed: it has wheels for CPython 3.14 on Linux, on x86-64 only", file=sys.stderr)
        return 2
    # Instrumenting takes many seconds, so it is done once, and the processes are forked.
    atheris: Any = importlib.import_module("atheris")
    with atheris.instrument_imports(include=["ringcast", "msgpack", "tests.faults.fuzz"]):
        from tests.faults.fuzz.targets import TARGETS

    names = options.targets or list(TARGETS)
    share = max(options.seconds // len(names), 1)
    failed: list[str] = []
    for name in names:
        print(f"---- {name}, for {share} s", flush=True)
        process = multiprocessing.get_context("fork").Process(target=fuzz, args=(atheris, name, TARGETS[name], share))
        process.start()
        process.join()
        if process.exitcode:
            failed.append(name)
    print(f"found something: {', '.join(failed)}: see {FOUND}" if failed else "found nothing")
    return 1 if failed else 0


def fuzz(atheris: Any, name: str, target: Callable[[bytes], object], seconds: int) -> None:
    """Fuzz one target; does not return."""
    learned, known = FOUND / "corpus" / name, HERE / "corpus" / name
    learned.mkdir(parents=True, exist_ok=True)
    atheris.Setup(
        [
            name,
            str(learned),
            str(known),
            f"-max_total_time={seconds}",
            f"-max_len={LONGEST}",
            f"-rss_limit_mb={MEMORY_MB}",
            f"-timeout={HANG}",
            f"-artifact_prefix={FOUND}/{name}-",
            "-print_final_stats=0",
            "-verbosity=0",
        ],
        target,
    )
    atheris.Fuzz()


if __name__ == "__main__":
    sys.exit(main())
