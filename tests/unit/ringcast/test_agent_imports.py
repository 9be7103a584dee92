"""The check of an agent library's private names warns, and never raises."""

import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from ringcast._agents.imports import warn_of_missing_names


@dataclass
class LibraryClass:
    _field: int

    def _method(self) -> None: ...


def test_methods_fields_and_names_of_modules_are_found() -> None:
    with capture_logs() as logs:
        warn_of_missing_names("pytest", {f"{__name__}:LibraryClass": ["_field", "_method"], "json": ["loads"]})
    assert logs == []


def test_one_warning_has_the_version_and_all_missing_names() -> None:
    names = {"json:JSONDecoder": ["decode", "_a"], "json:Gone": ["_b"], "json.gone": ["_c"]}
    with capture_logs() as logs:
        warn_of_missing_names("pytest", names)
    [warning] = logs
    assert warning["version"] == pytest.__version__
    assert warning["missing"] == ["json:JSONDecoder._a", "json:Gone._b", "json.gone._c"]


def test_a_broken_module_without_metadata_only_warns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "broken_library.py").write_text("raise RuntimeError")
    monkeypatch.setattr("sys.path", [str(tmp_path), *sys.path])
    with capture_logs() as logs:
        warn_of_missing_names("broken-library", {"broken_library:Agent": ["_name"]})
    [warning] = logs
    assert warning["version"] is None
