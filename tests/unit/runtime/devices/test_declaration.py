"""Devices are declared in code, in a variable or on the command line, and needed through `Device`."""

from __future__ import annotations

import pickle
from typing import Any

import pytest

from ringcast import ConfigError, Device, Node, job
from ringcast.runtime.cli.findings import about_environment
from ringcast.runtime.cli.up import Up
from ringcast.runtime.devices.declaration import checked_devices
from tests.unit.runtime.cli.beside_nodes import invoke

UUID = "GPU-8932f937-d72c-4106-c12f-20bd9faed9f6"


@pytest.mark.parametrize(
    "text",
    [
        "gpu:0=24,gpu:1=8",
        "gpu:0=24 gpu:1=8",
        " gpu:0 = 24 ,\n\tgpu:1=8, ",
        '"gpu:0=24,gpu:1=8"',
        "'gpu:0=24', 'gpu:1'='8'",
        "\u201cGPU:0=24 Gpu:1=8\u201d",
    ],
)
def test_the_variable_is_read_as_people_type_it(text: str) -> None:
    assert checked_devices(None, text) == {"gpu:0": 24, "gpu:1": 8}


def test_an_id_stays_as_it_is_and_the_size_is_one_by_default() -> None:
    text = f"GPU:{UUID} camera:/dev/video0 fpga:0000:3B:00.0=2"
    assert checked_devices(None, text) == {f"gpu:{UUID}": 1, "camera:/dev/video0": 1, "fpga:0000:3B:00.0": 2}
    assert checked_devices(None, None) == checked_devices(None, '""') == checked_devices({}, "gpu:0") == {}


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("gpu", "not of the form kind:id"),
        ("gpu=2", "not of the form kind:id"),
        ("gpu:0,1", "'1' is not of the form kind:id"),
        ("gpu: 0", "no id"),
        ("gpu:0=24GB", "without a unit"),
        ("gpu:0=1.5", "whole number"),
        ("gpu:0=0", "whole number from 1"),
        ("gpu:0=", "whole number"),
        ("gpu:0:24", "has a colon"),
        ("gpu:0;gpu:1", "semicolons"),
        ("gpu:0,GPU:0", "named twice"),
        ('{"gpu:0": 24}', "not a word"),
        ('"gpu:0=24', "quotes"),
        ("gpu:0-1", "neither one GPU's number nor its UUID"),
        ("gpu:all", "neither"),
        ("gpu:00", "neither"),
        ("cuda:0", "write gpu:0"),
        (" ".join(f"gpu:{id}" for id in range(300)), "at most 256"),
        (" ".join(f"gpu:{id}={id}" for id in range(1, 100)), "too many different"),
    ],
)
def test_anything_else_is_refused_with_the_cause(text: str, cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_DEVICES", text)
    with pytest.raises(ConfigError, match=f"RINGCAST_DEVICES=.*{cause}"):
        Node(discovery=[])


@pytest.mark.parametrize("given", [["gpu:0"], "gpu:0", {"gpu:0": True}, {"gpu:0": 2.0}, {"gpu:0,1": 1}, {0: 1}])
def test_the_argument_is_checked_too(given: Any) -> None:
    with pytest.raises(ConfigError, match="devices="):
        Node(discovery=[], devices=given)


async def test_the_command_takes_devices_and_passes_them_to_its_workers() -> None:
    unset: Any = dict.fromkeys(["cluster", "listen", "advertise", "secret", "tls_ca", "tls_cert", "tls_key", "dns"])
    up = Up((), **unset, seeds=(), alone=True, labels=(), as_json=False, devices=("GPU:0=24", "camera:a"))
    assert up.node()._options.devices == {"gpu:0": 24, "camera:a": 1}
    assert {"--device=GPU:0=24", "--device=camera:a"} <= set(up.arguments())
    result = await invoke("up", "--alone", "--device", "gpu")
    assert "--device='gpu'" in result.error


def test_an_id_keeps_its_apostrophes_and_backslashes() -> None:
    ids = ["camera:Bob's", r"port:\\.\COM3", "board:pi@lab", "gpu:MIG-GPU-89/1/0", "camera:front door"]
    assert list(checked_devices(None, " ".join(ids[:-1]) + ' camera:"front door"')) == ids


@pytest.mark.parametrize(
    "device",
    [
        "camera:rtsp://admin:hush@10.0.0.5/stream",
        "camera:rtsp://admin:a,hush b@10.0.0.5/stream",
        "camera:http://10.0.0.5/video?password=hush",
        "rtsp://10.0.0.5/hush",
        "camera:admin:hush@10.0.0.5",
        "cuda:rtsp://admin:hush@10.0.0.5",
    ],
)
async def test_a_cameras_password_is_never_repeated(device: str, monkeypatch: pytest.MonkeyPatch) -> None:
    said = [(await invoke("up", "--alone", "--device", device)).error]
    said += [finding.found for finding in about_environment({"RINGCAST_DEVICES": device})]
    monkeypatch.setenv("RINGCAST_DEVICES", device)
    arguments: list[Any] = [None, {device: 1}, {"gpu:0": 0, device: 1}, [device], device]
    for given in arguments:
        with pytest.raises(ConfigError, match="camera:door") as refusal:
            Node(discovery=[], devices=given)
        said.append(str(refusal.value))
    with pytest.raises(ConfigError) as refusal:
        Device(device)
    assert "hush" not in f"{said} {refusal.value}"


def test_a_device_is_a_value() -> None:
    device = Device("GPU", size=6, count=2)
    assert repr(device) == 'Device("gpu", size=6, count=2)'
    assert pickle.loads(pickle.dumps(device)) == device == Device("gpu", size=6, count=2) != Device("gpu")


@pytest.mark.parametrize("arguments", [{"kind": "gpu:0"}, {"kind": 0}, {"size": 0}, {"size": 0.5}, {"count": True}])
def test_an_invalid_need_is_refused(arguments: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="Device"):
        Device(**{"kind": "gpu", **arguments})


def test_an_async_job_cannot_have_a_device() -> None:
    async def embed() -> None: ...

    with pytest.raises(TypeError, match="plain `def`"):
        job(name="devices.embed", placement=Device("gpu"))(embed)
