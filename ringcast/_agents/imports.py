"""Explains why an adapter cannot import its agent library, and warns if the library's private names have changed."""

import pkgutil
from collections.abc import Mapping, Sequence
from importlib import metadata

from ringcast.logger import get_logger


def import_error(adapter: str, library: str, distribution: str, cause: ImportError) -> ImportError:
    """Return the error of the module ``ringcast.<adapter>``. It names the version of `distribution`, if installed."""
    needs = f"ringcast.{adapter} needs {library}"
    extra = f"'ringcast[{adapter.replace('_', '-')}]'"
    version = _installed_version(distribution)
    if version is None:
        return ImportError(f"{needs}: pip install {extra}")
    return ImportError(
        f"{needs}, and cannot use the installed {distribution} {version} ({cause}). If that version is too old, run "
        f"pip install {extra}. If it is newer than this ringcast, upgrade ringcast or install an earlier version"
    )


def warn_of_missing_names(distribution: str, private_names: Mapping[str, Sequence[str]]) -> None:
    """Log one warning if a library lacks any of the private names that its adapter uses during a run.

    Args:
        distribution: The name under which the library is installed.
        private_names: The names, by the ``module`` or ``module:Class`` that should have them. An attribute that only
            a constructor assigns cannot be checked, unless it is a field of a dataclass.
    """
    missing: list[str] = []
    for owner, names in private_names.items():
        missing += [f"{owner}.{name}" for name in names if not _has_name(owner, name)]
    if not missing:
        return
    # Under `-W error`, `warnings.warn` would fail the import of a program that may never need these names.
    get_logger("ringcast").warning(
        "an agent library lacks private names that ringcast uses: pin a tested version of it, or upgrade ringcast",
        library=distribution,
        version=_installed_version(distribution),
        missing=missing,
    )


def _has_name(owner_path: str, name: str) -> bool:
    try:
        owner = pkgutil.resolve_name(owner_path)
        # A field without a default is not an attribute of its class.
        return hasattr(owner, name) or name in getattr(owner, "__dataclass_fields__", ())
    except Exception:  # A module or a lazy attribute can raise anything, and this check must not fail the import.
        return False


def _installed_version(distribution: str) -> str | None:
    try:
        return metadata.version(distribution)
    except metadata.PackageNotFoundError:
        return None
