"""`installed_gpus`, with a machine's files and a program in place of ``nvidia-smi``."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from ringcast.runtime.devices.gpus import absent_gpus
from ringcast.system.installed_gpus import installed_gpus

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="uses a shell script, and the files of Linux")

TWO_CARDS = """GPU 0: NVIDIA H200 (UUID: GPU-aaaa-1111)
GPU 1: NVIDIA A100 (UUID: GPU-bbbb-2222)
  MIG 1g.5gb      Device  0: (UUID: MIG-cccc-3333)"""


@pytest.mark.parametrize(
    ("listing", "files", "absent"),
    [
        (TWO_CARDS, ["nvidiactl"], ["gpu:2", "gpu:GPU-dddd"]),
        (None, [], ["gpu:1", "gpu:2", "gpu:GPU-aaaa", "gpu:GPU-dddd", "gpu:MIG-cccc-3333"]),
        ("It could not reach the driver", ["nvidiactl"], None),
        (None, ["kfd"], None),
        (TWO_CARDS, ["nvidiactl", "kfd"], None),
    ],
)
def test_a_gpu_is_absent_only_if_the_machine_can_tell(
    listing: str | None, files: list[str], absent: list[str] | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "dev").mkdir()
    for name in files:
        (tmp_path / "dev" / name).touch()
    if listing is not None:
        (tmp_path / "nvidia-smi").write_text(f"#!/bin/sh\necho '{listing}'\n")
        (tmp_path / "nvidia-smi").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    declared = ["camera:9", "gpu:1", "gpu:2", "gpu:GPU-aaaa", "gpu:GPU-dddd", "gpu:MIG-cccc-3333"]
    installed = installed_gpus(tmp_path)
    assert (None if installed is None else absent_gpus(declared, installed)) == absent
