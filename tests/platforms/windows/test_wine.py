"""A run under Wine ends with its program, whatever that leaves behind."""

import os
import shutil
import sys
from pathlib import Path
from unittest import mock

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.skipif(sys.platform != "linux", reason="Wine is run on Linux")
def test_a_stuck_loader_does_not_keep_the_output_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    from tests.platforms.windows import wine

    # Wine's loader hangs only in a race. So a shell stands in for it, and leaves a copy of itself waiting at a pipe.
    shutil.copy("/bin/bash", tmp_path / "wine64")
    (tmp_path / "wineserver64").symlink_to("/bin/true")
    (tmp_path / "python.exe").write_text('(read -t 10 <>"$1"; echo was waited for) & echo finished; exit 3')
    os.mkfifo(tmp_path / "silent")
    monkeypatch.setattr(wine, "WINE", tmp_path)
    monkeypatch.setattr(wine, "PYTHON", tmp_path)
    monkeypatch.setattr(wine, "_own_prefix", lambda: tmp_path)

    with mock.patch("signal.signal"):  # pytest keeps its own handlers
        assert wine._run([str(tmp_path / "silent")]) == 3
    assert capfd.readouterr().out == "finished\n"
