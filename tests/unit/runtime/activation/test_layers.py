"""The imports that the package's layer contract exempts are only for annotations, so it has no circle at run time."""

from __future__ import annotations

import ast
from pathlib import Path

from ringcast.runtime import activation

PACKAGE = Path(activation.__file__).parent
EXEMPT = {"cell", "host", "interfaces"}


def test_only_the_host_imports_an_exempt_module_at_run_time() -> None:
    found: set[tuple[str, str]] = set()
    for file in PACKAGE.rglob("*.py"):
        tree = ast.parse(file.read_text(encoding="utf-8"))
        # Imports under `if TYPE_CHECKING` are not among the module's own statements.
        for statement in tree.body:
            if isinstance(statement, ast.ImportFrom) and statement.level:
                modules = {statement.module} if statement.module else {alias.name for alias in statement.names}
                found |= {(file.stem, module) for module in modules & EXEMPT}
    assert found == {("host", "cell")}
