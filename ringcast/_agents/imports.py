"""Explains why an adapter cannot import its agent library."""

from __future__ import annotations

from importlib import metadata


def import_error(adapter: str, library: str, distribution: str, cause: ImportError) -> ImportError:
    """Return the error of the module ``ringcast.<adapter>``. It names the version of `distribution`, if installed."""
    needs = f"ringcast.{adapter} needs {library}"
    extra = f"'ringcast[{adapter.replace('_', '-')}]'"
    try:
        version = metadata.version(distribution)
    except metadata.PackageNotFoundError:
        return ImportError(f"{needs}: pip install {extra}")
    return ImportError(
        f"{needs}, and cannot use the installed {distribution} {version} ({cause}). If that version is too old, run "
        f"pip install {extra}. If it is newer than this ringcast, upgrade ringcast or install an earlier version"
    )
