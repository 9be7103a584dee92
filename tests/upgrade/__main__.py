"""Upgrade three pods from the release to this checkout, block one, kill all, and roll back, all under load.

The pods emulate a StatefulSet in network namespaces, and share a SQLite store. Each start gives a pod a new address,
and name resolution lags. A blocked pod must answer ``/livez`` and stay a member. `scenario` has the paces and goals.

Needs root, iproute2 and the repository's history. Exits with 1 if a call fails during the upgrade or the rollback, or
if a write is lost at any time. The full run takes about three minutes and needs an idle machine, because it also
fails if a time misses its goal.
"""

import argparse
import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from tests import namespaces
from tests.released.check import RELEASES

from .pods import CHECKOUT

RELEASE = RELEASES[-1]
PACKAGES = (":!benchmarks", ":!docs", ":!examples", ":!tests")
"""Git pathspecs for the source of a commit."""
OWN_RESOLVER = 'for file in hosts nsswitch.conf; do mount --bind "$0/$file" "/etc/$file" || exit; done; exec "$@"'
"""Makes the scenario's hosts file the only source of names. ``ip netns exec`` keeps the mounts private."""


def why_not() -> str | None:
    """Return why the scenario cannot run here, or None if it can."""
    find = ["git", "cat-file", "-e", f"{RELEASE}^{{commit}}"]
    if shutil.which("git") is None or subprocess.run(find, cwd=CHECKOUT, capture_output=True).returncode:
        return f"commit {RELEASE} is not in this checkout's history"
    return namespaces.why_not()


def run(folder: Path, pace: str) -> int:
    """Run the scenario in an empty folder, and return its exit code. After a failure, print the pods' logs."""
    _prepare(folder)
    with namespaces.lan(4) as (driver, *pods):
        scenario = [sys.executable, "-m", "tests.upgrade.scenario", pace, str(folder)]
        command = driver.command("sh", "-c", OWN_RESOLVER, str(folder), *scenario, *(pod.namespace for pod in pods))
        with subprocess.Popen(command, cwd=CHECKOUT, process_group=0) as process:
            try:
                code = process.wait(600)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
    if code:
        for log in sorted(folder.glob("*.log")):
            print(f"-- {log.stem}\n{log.read_text()[-2000:]}", file=sys.stderr)
    return code


def _prepare(folder: Path) -> None:
    code = folder / "release"
    code.mkdir()
    archive = subprocess.check_output(["git", "archive", RELEASE, *PACKAGES], cwd=CHECKOUT)
    subprocess.run(["tar", "x"], cwd=code, input=archive, check=True)
    (code / "tests").symlink_to(CHECKOUT / "tests")
    (folder / "hosts").touch()
    (folder / "nsswitch.conf").write_text("hosts: files\n")
    write_private(folder / "secret", Secret((new_key(1),)).render())


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.upgrade", description=__doc__)
    parser.add_argument("--short", action="store_true", help="a fifth of the load and short pauses, as in the tests")
    options = parser.parse_args(arguments)
    if reason := why_not():
        parser.error(reason)
    with TemporaryDirectory() as folder:
        return run(Path(folder).resolve(), "short" if options.short else "full")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
