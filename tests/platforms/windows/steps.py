"""A developer's first steps on Windows: ``python -m tests.platforms.windows.steps [wheel] [demo] [tests]``.

Run it in a checkout, with a Python that has nothing installed. ``TESTS_POSTGRESQL`` gives the address of a PostgreSQL
server that may be filled with tables and databases. The stage ``windows`` and the job on GitHub both run this.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def run(*command: str | Path, cwd: Path = ROOT) -> None:
    print(">", *command, flush=True)
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    subprocess.run(command, cwd=cwd, env=environment, check=True)


def wheel() -> None:
    """Build the wheel and install it. Away from the checkout, run the README's first program on both stores."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        folder = Path(name)
        python = folder / "venv/Scripts/python.exe"
        pip = (python, "-m", "pip", "--quiet", "--disable-pip-version-check")
        run(sys.executable, "-m", "venv", folder / "venv")
        run(*pip, "wheel", "--no-deps", "--wheel-dir", folder, ".")
        run(*pip, "install", "--no-compile", f"{next(folder.glob('*.whl'))}[http,postgresql]", "fastapi", "psutil")
        run(python, ROOT / ".ci/installed.py", cwd=folder)
        for kind, store in {"sqlite": [], "postgresql": [os.environ["TESTS_POSTGRESQL"]]}.items():
            (folder / kind).mkdir()
            run(
                python, ROOT / "tests/platforms/windows/first_program.py", ROOT / "README.md", *store, cwd=folder / kind
            )


def demo() -> None:
    run(sys.executable, "make.py", "demo")


def tests() -> None:
    run(sys.executable, "make.py", "test", "-q", "-rfEs")


STEPS = {"wheel": wheel, "demo": demo, "tests": tests}


def main(names: list[str]) -> int:
    if not set(names) <= set(STEPS) or "TESTS_POSTGRESQL" not in os.environ:
        sys.exit(__doc__)
    results: list[str] = []
    for name in names or STEPS:
        start, result = time.monotonic(), "passed"
        try:
            STEPS[name]()
        except subprocess.CalledProcessError:
            result = "FAILED"
        results.append(f"{name:<6} {(time.monotonic() - start) / 60:4.1f} minutes  {result}")
    print(*results, sep="\n")
    return any(line.endswith("FAILED") for line in results)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
