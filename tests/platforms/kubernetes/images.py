"""Builds the images outside the guest, where pip would take many minutes, and leaves them in one archive for it.

=============  ========================================================================
``shop:1``     deploy/Containerfile with `shop`, all else as in the last release
``shop:2``     deploy/Containerfile with `shop`, and the working tree
``service:1``  The production guide's application and image, and the working tree
``pause:1``    What the kubelet needs to hold a pod's namespaces
=============  ========================================================================
"""

import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.platforms.images import base, projects
from tests.platforms.images.engine import Builder
from tests.platforms.kubernetes.downloads import CACHE, SHARE
from tests.platforms.windows import checkout
from tests.released.check import RELEASES

ARCHIVE = SHARE / "images.tar"

_UNNEEDED = ("usr/share/doc", "usr/share/man", "usr/share/locale", "var/cache/apt", "var/lib/apt/lists")
"""The guest unpacks files slowly."""
_PAUSE = f'FROM {base.NAME}\nUSER 65535\nENTRYPOINT ["sleep", "infinity"]\n'


def build() -> None:
    shop = Path(__file__).with_name("shop.py").read_text()
    # In the cache, because a hard link cannot cross file systems.
    with tempfile.TemporaryDirectory(dir=CACHE) as name:
        folder = Path(name)
        builder = Builder(folder)
        builder.add_base(base.NAME, _debian_with_sources(folder))

        released = projects.node(folder / "released", shop, commit=RELEASES[-1])
        recipe = _git("show", f"{RELEASES[-1]}:deploy/Containerfile")
        # There is a stand-in for only one version of Python.
        (released / "deploy/Containerfile").write_text(re.sub(r"python:[\d.]+-slim", base.NAME, recipe))
        pause = folder / "pause"
        pause.mkdir()
        (pause / "Containerfile").write_text(_PAUSE)
        files = {
            "shop:1": (released, "deploy/Containerfile"),
            "shop:2": (projects.node(folder / "current", shop), "deploy/Containerfile"),
            "service:1": (projects.service(folder / "service"), "service.Containerfile"),
            "pause:1": (pause, "Containerfile"),
        }
        for tag, (context, file) in files.items():
            print(f"building {tag}", flush=True)
            builder.export(context, file, tag, layout=folder / "layout")
        subprocess.run(["tar", "--create", f"--file={ARCHIVE}", f"--directory={folder / 'layout'}", "."], check=True)


def _debian_with_sources(folder: Path) -> Path:
    """Return the files of the base image, with the source archives that the projects' requirements name."""
    debian = folder / "debian"
    subprocess.run(["cp", "--archive", "--link", base.DEBIAN, debian], check=True)
    for name in _UNNEEDED:
        shutil.rmtree(debian / name)
    checkout.archive(checkout.repository(folder / "origin"), debian / "COMMIT.tar.gz")
    _git("archive", "--prefix=ringcast/", f"--output={debian}/{RELEASES[-1]}.tar.gz", RELEASES[-1])
    return debian


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=base.ROOT, text=True)
