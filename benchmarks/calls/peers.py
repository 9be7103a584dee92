"""Install the actor systems that ``calls`` compares with, each in its own environment: ``python -m benchmarks peers``.

The environments are in ``.venv-peers`` in the checkout, or in the folder that PEERS_HOME names.
"""

import argparse
import os
import platform
import shutil
import subprocess
import sys
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path

from benchmarks.compute import quiet_ray

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True, slots=True)
class Peer:
    """Another system.

    Attributes:
        packages: From PyPI. By default the one of its name and version.
        npm: The package that has its server, in the peer's version.
        shared: The packages that it gets in the same versions as ringcast.
    """

    name: str
    version: str
    packages: tuple[str, ...] = ()
    npm: str = ""
    shared: tuple[str, ...] = ("uvloop", "pydantic")

    @property
    def folder(self) -> Path:
        return Path(os.environ.get("PEERS_HOME") or ROOT / ".venv-peers").absolute() / self.name

    @property
    def python(self) -> Path:
        return self.folder / "bin" / "python"

    @property
    def server(self) -> Path:
        return self.folder / "node_modules" / self.npm / "bin" / f"{self.name}-server"

    def describe(self) -> str:
        """Name the peer and its Python. A build without optimizations, as pyenv makes, puts it at a disadvantage."""
        program = "import sys, sysconfig; print(sys.version.split()[0], sysconfig.get_config_var('CONFIG_ARGS'))"
        python, _, options = subprocess.check_output([self.python, "-c", program], text=True).partition(" ")
        is_slow = "pyenv" in options and "--enable-optimizations" not in options
        return f"{self.name} {self.version} on Python {python}{' without optimizations' * is_slow}"

    def has_this_python(self) -> bool:
        """Return whether the peer is installed for the same build of Python that runs this process."""
        return self.python.resolve() == Path(sys.executable).resolve()

    def install(self) -> bool:
        """Make the environment, and return whether that worked."""
        if self.npm and shutil.which("npm") is None:
            print(f"{self.name} needs npm, which installs its server", file=sys.stderr)
            return False
        packages = list(self.packages or [f"{self.name}=={self.version}"])
        packages += [f"{shared}=={version(shared)}" for shared in self.shared]
        steps = [
            [sys.executable, "-m", "venv", "--clear", str(self.folder)],
            [str(self.python), "-m", "pip", "install", "-q", "--no-compile", *packages],
        ]
        if self.npm:
            npm = ["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix", str(self.folder)]
            steps.append([*npm, f"{self.npm}@{self.version}"])
        if any(subprocess.call(step, stdout=sys.stderr) for step in steps):
            shutil.rmtree(self.folder, ignore_errors=True)
        return self.python.exists()


PEERS = {
    "casty": Peer("casty", "0.30.2"),
    "xoscar": Peer("xoscar", "0.13.2"),
}
PAGE_PEERS = {
    "pykka": Peer("pykka", "4.6.0"),
    "dask": Peer("dask", "2027.1.0", ("distributed==2027.1.0",)),
}
"""Only ``page`` compares with these, and installs them."""
QUIX = Peer("quixstreams", "3.28.2", shared=())
"""It uses no event loop, and requires an older pydantic."""
RAY = Peer("ray", quiet_ray.VERSION, shared=("numpy",))
"""It has no build for Python 3.15."""
_RESTATE = f"@restatedev/restate-server-linux-{'arm64' if platform.machine() == 'aarch64' else 'x64'}"
DURABLE_PEERS = {
    "dbos": Peer("dbos", "3.9.0"),
    "restate": Peer("restate", "1.8.1", ("restate-sdk[serve]==1.5.5", "aiohttp"), _RESTATE),
}
"""``durable`` installs these when a row needs them."""


def main(arguments: list[str]) -> int:
    argparse.ArgumentParser(prog="python -m benchmarks peers", description=__doc__).parse_args(arguments)
    failed = [peer for peer in PEERS.values() if not (peer.python.exists() or peer.install())]
    return int(bool(failed))
