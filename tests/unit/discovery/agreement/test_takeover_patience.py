"""A stale row is taken at once, unless the taker is slow or founders keep losing the row to their applicants."""

from ringcast.discovery.agreement.takeover_patience import TakeoverPatience
from ringcast.discovery.cluster_row import ClusterRowContents, Guest
from ringcast.discovery.pace import Pace
from ringcast.discovery.profile import LAN

T = 5.0


def row(generation: int, *, members: int = 1, guests: int = 8) -> ClusterRowContents:
    addresses = tuple(f"m{number}:1" for number in range(members))
    waiting = tuple(Guest(f"g{number}", f"g{number}:1") for number in range(guests))
    return ClusterRowContents(str(generation), 1, addresses, True, T, "nonce", 1, guests=waiting)


def after(*rows: ClusterRowContents) -> TakeoverPatience:
    patience = TakeoverPatience(T, Pace(LAN))
    for one in rows:
        patience.saw(one, 0.0)
    return patience


def test_each_founder_that_loses_the_row_doubles_the_wait_up_to_a_limit() -> None:
    waits = [T + after(*map(row, range(count))).seconds(0.0) for count in range(1, 6)]
    assert waits == [T, 2 * T, 4 * T, 8 * T, 8 * T]


def test_ordinary_takeovers_add_nothing() -> None:
    assert after(row(0, members=2), row(1), row(1)).seconds(0.0) == 0
    assert after(row(0, guests=1), row(1, guests=1), row(2)).seconds(0.0) == 0


def test_losses_are_forgotten_once_a_founder_has_admitted_somebody_or_after_a_while() -> None:
    assert after(row(0), row(1), row(1, members=2)).seconds(0.0) == 0
    assert after(row(0), row(1)).seconds(12 * T) == 0


def test_a_slow_node_waits_longer() -> None:
    pace = Pace(LAN)
    for _ in range(20):
        pace.record_delay(1.0)
    assert T < TakeoverPatience(T, pace).seconds(0.0) <= 7 * T
