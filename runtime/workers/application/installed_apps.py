"""Finds the installed packages that are applications, and takes digests of their content.

An installed package does not travel with a task. A library's version says what it contains. An application's does not:
most releases keep the version, and an image installs each of them again. So these are compared by content.

A package counts as an application if it depends on ringcast, or if it was installed from a folder, a file or a
repository, and not from an index. The digest comes from the hashes that the installer has written to ``RECORD``.

Many images install their libraries from files too. A compiled library such as NumPy has other files on each platform,
so it is compared only among the nodes that have its wheel for the same platform.
"""

import contextlib
import csv
import functools
import hashlib
import json
import re
from collections.abc import Mapping
from email import message_from_string
from importlib.metadata import Distribution
from pathlib import Path
from typing import NamedTuple

_RINGCAST = re.compile(r"ringcast(?![\w.-])", re.IGNORECASE)
"""Matches a requirement that names ringcast."""

_BUILT_FOR_A_MACHINE = re.compile(r"\.(pyc|pyd|dll|dylib|so(\.\d+)*)$")
"""Two installations of the same source may differ in these files."""


class InstalledApp(NamedTuple):
    """An installed application.

    Attributes:
        digest: Stands for the names and the content of its files.
        modules: The top-level names under which it is imported.
    """

    digest: str
    modules: frozenset[str]


@functools.lru_cache(8)
def installed_apps(import_path: tuple[str, ...]) -> Mapping[str, InstalledApp]:
    """Return the applications on an import path by their names, as they were when this process first asked."""
    apps: dict[str, InstalledApp] = {}
    seen = {"ringcast"}
    for root in import_path:
        for folder in sorted(Path(root).glob("*.dist-info")):
            name = re.sub(r"[_.]+", "-", folder.name.partition("-")[0].lower())
            if name not in seen:  # the first one on the path is imported
                seen.add(name)
                package = Distribution.at(folder)
                with contextlib.suppress(OSError, ValueError):  # Damaged metadata says nothing to compare.
                    if (app := _read_app(package)) is not None:
                        apps[_with_platform(name, package)] = app
    return apps


def _with_platform(name: str, package: Distribution) -> str:
    """Return the name under which a package is compared. That of a compiled library includes its platform."""
    tags = message_from_string(package.read_text("WHEEL") or "").get_all("Tag", [])
    platforms = [tag for tag in tags if not tag.endswith("-any")]
    return f"{name} ({platforms[0]})" if platforms and not _requires_ringcast(package) else name


def _requires_ringcast(package: Distribution) -> bool:
    # Parsing the metadata of every library would delay each start.
    mentions_it = "ringcast" in (package.read_text("METADATA") or "").lower()
    return mentions_it and any(map(_RINGCAST.match, package.requires or ()))


def _read_app(package: Distribution) -> InstalledApp | None:
    """Describe an installed package; return None if it is a library."""
    origin = package.read_text("direct_url.json")
    # Conda's packages name the folder in which they were built, although they come from an index.
    is_direct = bool(origin) and (package.read_text("INSTALLER") or "").strip() != "conda"
    if not is_direct and not _requires_ringcast(package):
        return None

    # `Distribution.files` would look for each file on the disk, and omit missing ones on some versions of Python.
    rows = csv.reader((package.read_text("RECORD") or "").splitlines())
    files = sorted((row[0].replace("\\", "/"), row[1]) for row in rows if len(row) > 1)
    files = [(path, file_hash) for path, file_hash in files if _is_content(path)]
    digest = hashlib.sha256(ascii(files).encode()).hexdigest()[:32]
    if json.loads(origin or "{}").get("dir_info", {}).get("editable"):
        # Its modules lie outside the installation, and so travel as source. It gives a submitter nothing to compare.
        return InstalledApp(digest, frozenset())
    return InstalledApp(digest, frozenset(re.split("[/.]", path)[0] for path, _ in files))


def _is_content(path: str) -> bool:
    """Return whether a file in ``RECORD`` is the same wherever the same source is installed."""
    top = path.partition("/")[0]
    is_script = top in ("..", "", "bin", "Scripts")  # it names the path of the interpreter
    return not (is_script or top.endswith(".dist-info") or _BUILT_FOR_A_MACHINE.search(path))
