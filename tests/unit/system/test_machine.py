import socket
from pathlib import Path

import pytest

from ringcast.system.machine import machine_name


def test_a_machine_is_known_by_its_boot_id_or_else_its_host_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def name(boot_id: str, host: str) -> str:
        monkeypatch.setattr(socket, "gethostname", lambda: host)
        return machine_name(tmp_path / boot_id)

    for boot_id in ("one", "two"):
        (tmp_path / boot_id).write_text(boot_id)
    assert name("one", "pod-a") == name("one", "pod-b") != name("two", "pod-a")
    assert name("missing", "mac-a") == name("missing", "mac-a") != name("missing", "mac-b")
