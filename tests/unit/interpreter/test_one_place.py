"""Only `ringcast.interpreter` reaches into the interpreter.

The import contract in .ci/layers.toml covers whole modules. This test covers single names.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]

INSIDE_NAMES = re.compile(
    r"""
      (co|cr|gi|ag)_[a-z_]+ | f_(back|builtins|code|globals|lasti|lineno|locals|trace) | tb_(frame|lasti|next)
    | _getframe | _current_frames | currentframe | getrefcount | pythonapi
    | _fut_waiter | _log_traceback | _log_destroy_pending | _selector | _csock | _sslobj
    | _value2member_map_ | _dataclass_getstate
    """,
    re.VERBOSE,
)

ALLOWED = {
    # It has an attribute of its own under this name, so that whoever follows a chain of coroutines gets through it.
    ("runtime/activation/turns/timed.py", "cr_await"),
    # The simulator is an event loop itself, and treats tasks as asyncio's loop does.
    ("runtime/simulation/machine.py", "_log_destroy_pending"),
}


def reaches_inside(source: str) -> Iterator[str]:
    """Yield the names of the interpreter's inside that some source uses, as attributes or as strings."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute):
            is_private = node.attr.startswith("_") and not node.attr.startswith("__")
            is_of_asyncio = is_private and ast.unparse(node.value).partition(".")[0] == "asyncio"
            if is_of_asyncio or INSIDE_NAMES.fullmatch(node.attr):
                yield node.attr
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and INSIDE_NAMES.fullmatch(node.value):
            yield node.value


@pytest.mark.parametrize(
    "source", ["f.__code__.co_names", "sys._getframe(1)", "getattr(c, 'cr_frame')", "asyncio.tasks._enter_task"]
)
def test_the_search_finds_a_use(source: str) -> None:
    assert len(list(reaches_inside(source))) == 1


@pytest.mark.slow
@pytest.mark.smoke
def test_no_other_module_reaches_into_the_interpreter() -> None:
    files = [file for file in (ROOT / "ringcast").rglob("*.py") if file.parent.name != "interpreter"]
    for package in ("actors", "discovery", "runtime"):
        files += (ROOT / package).rglob("*.py")
    found = {
        (file.relative_to(ROOT).as_posix(), name) for file in files for name in reaches_inside(file.read_text("utf-8"))
    }
    assert found == ALLOWED
