"""The files of a stand-in for the image ``python:3.13-slim``, so that no image registry is needed.

It is Debian 13 with its own Python 3.13. A folder of wheels replaces the package index, and like PyPI has no ringcast.
"""

import shutil
import subprocess
import sys
from pathlib import Path

from tests import servers
from tests.integration.test_production import block_with

ROOT = Path(__file__).resolve().parents[3]
CACHE = ROOT / ".venv-images"
DEBIAN = CACHE / "debian"
NAME = "python:3.13-slim"

_PACKAGES = "python3,python3-venv,python3-pip,python-is-python3,ca-certificates,netbase,tzdata"


def prepare() -> None:
    """Download all that the builds need. Debian is kept for later runs."""
    for name in ("buildah", "ip", "postgres"):
        servers.program(name)
    complete = CACHE / "complete"
    if not complete.exists():
        shutil.rmtree(CACHE, ignore_errors=True)
        options = ["--variant=minbase", f"--include={_PACKAGES}", "trixie", str(DEBIAN)]
        # In a namespace, so that an interrupted run leaves nothing mounted.
        subprocess.run(["unshare", "--mount", servers.program("debootstrap"), *options], check=True)
        complete.touch()
    (DEBIAN / "usr/lib/python3.13/EXTERNALLY-MANAGED").unlink(missing_ok=True)
    (DEBIAN / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /wheels\n")
    _download_wheels(DEBIAN / "wheels")


def _download_wheels(folder: Path) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    _, *service_libraries = block_with("archive/COMMIT.tar.gz").splitlines()
    wanted = [f"{ROOT}[gateway,postgresql]", *service_libraries, "hatchling", "setuptools"]
    options = ["--quiet", "--no-build-isolation", "--python-version=3.13", "--only-binary=:all:", f"--dest={folder}"]
    subprocess.run([sys.executable, "-m", "pip", "download", *options, *wanted], check=True)
    assert not list(folder.glob("ringcast*"))
