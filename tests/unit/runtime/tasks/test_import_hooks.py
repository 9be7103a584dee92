"""Whether a function's code is compared with the submitter's depends on what an import hook did to it."""

from __future__ import annotations

import importlib.util
import sys
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

import pytest

from ringcast.runtime.workers.packing.functions import differs, digest_of


class Watching(SourceFileLoader):
    """Changes nothing, as beartype's loader does outside the packages that have asked for it."""


class Rewriting(SourceFileLoader):
    def get_code(self, fullname: str) -> CodeType:
        return compile(self.get_data(self.path).replace(b"return", b"return +"), self.path, "exec")


class Instrumenting(SourceFileLoader):
    """Uses a cache of its own only during the import, as the loaders of jaxtyping and typeguard 4.4 do."""

    def source_to_code(self, data: Any, path: Any, *_: Any, **__: Any) -> CodeType:  # type: ignore[override]
        return compile(data.replace(b"return", b"return +"), path, "exec")

    def exec_module(self, module: ModuleType) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(sys, "pycache_prefix", str(Path(self.path).with_name("instrumented")))
            super().exec_module(module)


def imported(patch: pytest.MonkeyPatch, folder: Path, loader: type[SourceFileLoader], factor: int) -> Any:
    """Return the function of a new module, which is loaded from `folder`."""
    folder.mkdir(exist_ok=True)
    file = folder / "prices.py"
    if not file.exists():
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


@pytest.mark.parametrize("is_cached", [False, True])
def test_instrumented_code_is_not_compared_and_stays_out_of_pythons_cache(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, *, is_cached: bool
) -> None:
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    if is_cached:
        imported(monkeypatch, tmp_path, SourceFileLoader, 2)
    instrumented = imported(monkeypatch, tmp_path, Instrumenting, 2)
    digest = digest_of(instrumented)
    plain = imported(monkeypatch, tmp_path, SourceFileLoader, 2)
    assert plain.__code__ != instrumented.__code__
    assert not differs(plain, digest)
