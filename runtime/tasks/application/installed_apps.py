"""Finds the installed packages that are applications, and takes digests of their content.

An installed package does not travel with a task. A library's version says what it contains. An application's does not:
most releases keep the version, and an image installs each of them again. So these are compared by content.

A package counts as an application if it depends on ringcast, or if it was installed from a folder, a file or a
repository, and not from an index. The digest comes from the hashes that the installer has written to ``RECORD``.

Many images install their libraries from files too. A compiled library such as NumPy has other files on each platform,
so it is compared only among the nodes that have its wheel for the same platform.
"""

from __future__ import annotations

import csv
import functools
import hashlib
import os
import re
from collections.abc import Mapping
from typing import NamedTuple

_REQUIRES_RINGCAST = re.compile(r"^Requires-Dist: *ringcast(?![\w.-])", re.IGNORECASE | re.MULTILINE)
_IS_EDITABLE = re.compile(r'"editable": *true')
_PLATFORM_TAG = re.compile(r"^Tag: *(\S+)(?<!-any)\s*$", re.MULTILINE)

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
        for entry in _entries_of(root):
            name = re.sub(r"[_.]+", "-", entry.partition("-")[0].lower())
            if entry.endswith(".dist-info") and name not in seen:  # the first one on the path is imported
                seen.add(name)
                folder = os.path.join(root, entry)
                if (app := _read_app(folder)) is not None:
                    apps[_with_platform(name, folder)] = app
    return apps


def _with_platform(name: str, metadata_folder: str) -> str:
    """Return the name under which a package is compared. That of a compiled library includes its platform."""
    tag = _PLATFORM_TAG.search(_text_of(metadata_folder, "WHEEL"))
    return name if tag is None or _requires_ringcast(metadata_folder) else f"{name} ({tag[1]})"


def _requires_ringcast(metadata_folder: str) -> bool:
    return _REQUIRES_RINGCAST.search(_text_of(metadata_folder, "METADATA")) is not None


def _read_app(metadata_folder: str) -> InstalledApp | None:
    """Describe an installed package; return None if it is a library."""
    origin = _text_of(metadata_folder, "direct_url.json")
    # Conda's packages name the folder in which they were built, although they come from an index.
    is_direct = bool(origin) and _text_of(metadata_folder, "INSTALLER").strip() != "conda"
    if not is_direct and not _requires_ringcast(metadata_folder):
        return None

    rows = csv.reader(_text_of(metadata_folder, "RECORD").splitlines())
    files = sorted((row[0].replace("\\", "/"), row[1]) for row in rows if len(row) > 1)
    files = [(path, file_hash) for path, file_hash in files if _is_content(path)]
    digest = hashlib.sha256(ascii(files).encode()).hexdigest()[:32]
    if _IS_EDITABLE.search(origin):
        # Its modules lie outside the installation, and so travel as source. It gives a submitter nothing to compare.
        return InstalledApp(digest, frozenset())
    return InstalledApp(digest, frozenset(re.split("[/.]", path)[0] for path, _ in files))


def _is_content(path: str) -> bool:
    """Return whether a file in ``RECORD`` is the same wherever the same source is installed."""
    top = path.partition("/")[0]
    is_script = top in ("..", "", "bin", "Scripts")  # it names the path of the interpreter
    return not (is_script or top.endswith(".dist-info") or _BUILT_FOR_A_MACHINE.search(path))


def _entries_of(folder: str) -> list[str]:
    try:
        return sorted(os.listdir(folder or "."))
    except OSError:
        return []


def _text_of(folder: str, name: str) -> str:
    try:
        with open(os.path.join(folder, name), encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""
