"""The servers that tests start work wherever the tests' own temporary files are."""

import os
import sys
import tempfile
from pathlib import Path

import pytest

from tests.servers import postgresql_server


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32" or os.getuid() != 0, reason="only root runs servers as another user")
def test_postgresql_starts_with_a_private_tmpdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tmp_path.chmod(0o700)
    private = tmp_path / "tmp"
    private.mkdir()
    monkeypatch.setenv("TMPDIR", str(private))
    monkeypatch.setattr(tempfile, "tempdir", None)
    with postgresql_server() as server:
        assert not server.log.is_relative_to(private)
    assert not server.log.parent.exists()
