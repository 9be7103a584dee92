"""Generated stories with devices agree with their model, and the model notices a ledger that gives too much away."""

from __future__ import annotations

import pytest

from ringcast.runtime.devices.ledger import DeviceClaim

from .story import play

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(8))
def test_no_device_is_overfull_and_no_work_is_stuck(seed: int) -> None:
    faults, uses = play(seed)
    assert faults == []
    assert uses >= 10


def test_the_model_notices_overfull_devices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DeviceClaim, "take_from", lambda *arguments: None)
    faults, _ = play(0, seconds=20)
    assert any("overfull" in fault for fault in faults)


def test_a_simulation_fails_if_the_ledger_does_not_add_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DeviceClaim, "fitting", lambda claim, room: [device for device, _ in claim.shares])
    with pytest.raises(Exception, match="has miscounted"):
        play(0, seconds=20)
