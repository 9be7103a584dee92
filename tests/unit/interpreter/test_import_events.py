"""Imports are seen from beginning to end."""

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import importlib
from ringcast.interpreter.import_events import watch_imports

running = []
watch_imports(running.append, lambda number: print("end", running.pop() == number))
import outer
importlib.import_module("other")
import outer
"""


def test_each_module_that_runs_is_reported(tmp_path: Path) -> None:
    (tmp_path / "outer.py").write_text("import inner; print('outer')")
    for name in ("inner", "other"):
        (tmp_path / f"{name}.py").write_text(f"print({name!r})")
    done = subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == ["inner", "end True", "outer", "end True", "other", "end True"]
