"""The folders from which users build the two images, with the requirements that the manual gives them."""

import re
import shutil
from pathlib import Path

from tests.integration.test_production import block_with
from tests.platforms.images.base import ROOT


def node(folder: Path, module: str, *, commit: str = "COMMIT") -> Path:
    """Write the project of deploy.md, whose ``shop.py`` is `module`. The base image has ringcast as /COMMIT.tar.gz."""
    [requirement] = re.findall(r"depends on\s`(ringcast.+?)`", (ROOT / "docs/operations/deploy.md").read_text())
    requirement = _with_local_archive(requirement).replace("COMMIT", commit)
    shutil.copytree(ROOT / "deploy", folder / "deploy")
    (folder / "pyproject.toml").write_text(
        f'[project]\nname = "shop"\nversion = "1"\ndependencies = ["{requirement}"]\n'
    )
    (folder / "shop.py").write_text(module)
    return folder


def service(folder: Path) -> Path:
    """Write the project of production.md."""
    folder.mkdir(exist_ok=True)
    (folder / "requirements.txt").write_text(_with_local_archive(block_with("archive/COMMIT.tar.gz")))
    (folder / "shop.py").write_text(block_with("# shop.py"))
    shutil.copy(ROOT / "deploy/service.Containerfile", folder)
    return folder


def _with_local_archive(requirements: str) -> str:
    return requirements.replace("https://URL/archive/", "file:///")
