"""As pid 1, the two server commands obey SIGTERM from ringcast's first import on. No other program is affected."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs root on Linux")

SURVIVED = 7
SIGNAL_DURING_IMPORTS = f"""
import os, signal, sys

def on_event(event, arguments):
    if event == "import" and arguments[0] == "asyncio":
        os.kill(os.getpid(), signal.SIGTERM)
        os._exit({SURVIVED})

sys.addaudithook(on_event)
"""


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.parametrize(
    ("command", "status"),
    [
        ("ringcast up --alone", 0),
        ("ringcast gateway shop", 0),
        ("python -P -m ringcast up --alone", 0),
        ("ringcast check", SURVIVED),
        ("ringcast", SURVIVED),
        ("python -m shop up", SURVIVED),
        ("python shop/__init__.py up", SURVIVED),
    ],
)
def test_sigterm_during_the_imports(command: str, status: int, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(SIGNAL_DURING_IMPORTS)
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").write_text("import ringcast")
    program, *arguments = command.split()
    as_first_process = ["unshare", "--pid", "--net", "--fork", str(Path(sys.executable).with_name(program)), *arguments]
    variables = {"PATH": os.environ["PATH"], "PYTHONPATH": str(tmp_path)}
    assert subprocess.call(as_first_process, cwd=tmp_path, env=variables) == status
