"""``python make.py demo`` and ``python make.py test`` stand for those two targets on Windows, which has no make.

Each installs what it needs into ``.venv``. Further arguments go to the demo or to pytest. The tests are those in
``tests/platforms/windows/chosen.txt``, unless an argument names others.
"""

import os
import subprocess
import sys
import venv
from pathlib import Path

ROOT = Path(__file__).resolve().parent
VENV = ROOT / ".venv"
PYTHON = VENV / ("Scripts/python.exe" if os.name == "nt" else "bin/python")


def run(*arguments: str) -> None:
    """Run the environment's Python, and exit with its status if it fails."""
    if status := subprocess.call([PYTHON, *arguments], cwd=ROOT):
        sys.exit(status)


def install(extra: str) -> None:
    """Install the checkout with an extra, unless that was done since pyproject.toml last changed."""
    done = VENV / extra
    if done.exists() and done.stat().st_mtime >= (ROOT / "pyproject.toml").stat().st_mtime:
        return
    print(f"Installing ringcast[{extra}] into {VENV}", file=sys.stderr, flush=True)
    if not PYTHON.exists():
        venv.create(VENV, with_pip=True)
    run("-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", "--editable", f".[{extra}]")
    done.touch()


def main(target: str = "", *arguments: str) -> None:
    """Run a target."""
    if sys.version_info < (3, 14):  # noqa: UP036 - the Python that was asked for may be any
        sys.exit(f"ringcast needs Python 3.14 or later, and this is {sys.version.split()[0]}.")
    if target == "demo":
        install("http")
        run("examples/census.py", *arguments)
    elif target == "test":
        install("test")
        named = any(os.path.normpath(argument).startswith("tests") for argument in arguments)
        chosen = [] if named else ["@tests/platforms/windows/chosen.txt"]
        run("-m", "pytest", "-n", "3", "--dist", "worksteal", "-m", "not slow", *chosen, *arguments)
    else:
        sys.exit("usage: python make.py demo|test [ARGUMENTS...]")


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except KeyboardInterrupt:
        sys.exit(130)
