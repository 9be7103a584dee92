"""A node whose timers keep running late stretches its pauses; one that is on time, or was paused once, does not."""

from ringcast.discovery.pace import MembershipPace
from ringcast.discovery.profile import LAN


def after(*delays: float) -> float:
    pace = MembershipPace(LAN)
    for delay in delays:
        pace.record_delay(delay)
    return pace.factor


def test_small_delays_and_a_single_pause_change_nothing() -> None:
    assert after(*[0.04] * 100) == 1
    assert after(0.0, 3600.0) == 1


def test_the_factor_grows_with_the_delay_up_to_a_limit() -> None:
    assert 1 < after(*[0.1] * 20) < after(*[0.2] * 20) < after(*[60.0] * 100) <= 8


def test_the_factor_returns_to_one() -> None:
    assert after(*[60.0] * 100, *[0.001] * 20) == 1
