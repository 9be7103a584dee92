"""Whether a function's code is compared with the submitter's depends on what an import hook did to it."""

from __future__ import annotations

import importlib.util
import sys
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType
from typing import Any

import pytest

from ringcast.runtime.workers.packing.functions import differs, digest_of


class Watching(SourceFileLoader):
    """Changes nothing, as beartype's loader does outside the packages that have asked for it."""


class Rewriting(SourceFileLoader):
    def get_code(self, fullname: str) -> CodeType:
        return compile(self.get_data(self.path).replace(b"return", b"return +"), self.path, "exec")


def imported(patch: pytest.MonkeyPatch, folder: Path, loader: type[SourceFileLoader], factor: int) -> Any:
    """Return the function of a new module, which is loaded from `folder`."""
    folder.mkdir()
    file = folder / "prices.py"
    file.write_text(f"def price(number):\n    return number * {factor}\n")
    spec = importlib.util.spec_from_loader("prices", loader("prices", str(file)))
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    patch.setitem(sys.modules, "prices", module)
    spec.loader.exec_module(module)
    return module.price


@pytest.mark.parametrize("factor", [2, 3])
@pytest.mark.parametrize("on_worker", [SourceFileLoader, Watching, Rewriting])
@pytest.mark.parametrize("on_submitter", [SourceFileLoader, Watching, Rewriting])
def test_only_rewritten_code_is_not_compared(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, on_submitter: Any, on_worker: Any, factor: int
) -> None:
    digest = digest_of(imported(monkeypatch, tmp_path / "submitter", on_submitter, 2))
    function = imported(monkeypatch, tmp_path / "worker", on_worker, factor)
    assert differs(function, digest) == (factor != 2 and Rewriting not in (on_submitter, on_worker))
