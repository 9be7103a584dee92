"""The files of a stand-in for the image ``python:3.15-slim``, so that no image registry is needed.

It is Debian 13 with conda-forge's Python, because Debian's own is too old. A folder of wheels replaces the package
index, and like PyPI has no ringcast.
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
VERSION = "3.15"
NAME = f"python:{VERSION}-slim"
PYTHON_HOME = "/opt/python"
"""Not /usr/local, where the libraries that come with this Python would hide Debian's."""


def prepare() -> None:
    """Download all that the builds need. Debian and Python are kept for later runs."""
    for name in ("buildah", "ip", "postgres"):
        servers.program(name)
    complete = CACHE / f"complete-{VERSION}"
    if not complete.exists():
        shutil.rmtree(CACHE, ignore_errors=True)
        options = ["--variant=minbase", "--include=ca-certificates,netbase,tzdata", "trixie", str(DEBIAN)]
        # In a namespace, so that an interrupted run leaves nothing mounted.
        subprocess.run(["unshare", "--mount", servers.program("debootstrap"), *options], check=True)
        _install_python()
        complete.touch()
    (DEBIAN / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /wheels\n")
    _download_wheels(DEBIAN / "wheels")


def _install_python() -> None:
    place = [f"--prefix={DEBIAN}{PYTHON_HOME}", f"--relocate-prefix={PYTHON_HOME}", "--always-copy"]
    options = ["--quiet", "--yes", "--override-channels", "--channel=conda-forge"]
    subprocess.run(["micromamba", "create", *place, *options, f"python={VERSION}", "pip"], check=True)


def _download_wheels(folder: Path) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    _, *service_libraries = block_with("archive/COMMIT.tar.gz").splitlines()
    wanted = [f"{ROOT}[gateway,postgresql]", *service_libraries, "hatchling", "setuptools"]
    options = [
        "--quiet",
        "--no-build-isolation",
        f"--python-version={VERSION}",
        "--only-binary=:all:",
        f"--dest={folder}",
    ]
    subprocess.run([sys.executable, "-m", "pip", "download", *options, *wanted], check=True)
    assert not list(folder.glob("ringcast*"))
