"""A stale row is taken at once, unless the taker is slow or founders keep losing the row to their applicants."""

import random

from ringcast.discovery.agreement.arbiter import Arbiter
from ringcast.discovery.agreement.joining import Founding, Joiner
from ringcast.discovery.agreement.takeover_backoff import TakeoverBackoff
from ringcast.discovery.features import DECIDER
from ringcast.discovery.member import Member
from ringcast.discovery.messages.agreement import Charter
from ringcast.discovery.messages.effects import AskStore
from ringcast.discovery.pace import MembershipPace
from ringcast.discovery.profile import LAN
from ringcast.discovery.storage.cluster_row import ClusterRowContents, Guest
from tests.members import real

T = 5.0


def row(generation: int, *, members: int = 1, guests: int = 8) -> ClusterRowContents:
    addresses = tuple(f"m{number}:1" for number in range(members))
    waiting = tuple(Guest(f"g{number}", f"g{number}:1") for number in range(guests))
    return ClusterRowContents(str(generation), 1, addresses, True, T, "nonce", 1, guests=waiting)


def after(*rows: ClusterRowContents) -> TakeoverBackoff:
    patience = TakeoverBackoff(T, MembershipPace(LAN))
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


def seconds_until_takeover(timer_delay: float) -> float:
    """Return when a node whose timers are so late tries to take a row that never changes."""
    pace, rng = MembershipPace(LAN), random.Random(1)
    for _ in range(30):
        pace.record_delay(timer_delay)
    me = real(Member("m", "m:1", {}, 1, features={DECIDER: str(T)}))
    joiner = Joiner(me, LAN, rng, Founding(), Charter(), 0.0, pace)
    arbiter = Arbiter(T, LAN, rng, Founding(), 0.0, pace)
    while True:
        now = arbiter.next_deadline()
        if arbiter.step(joiner, lambda *_: "new", now) != [AskStore(None)]:
            return now
        arbiter.answered(row(0), now, is_swapped=False)


def test_only_a_slow_node_waits_longer() -> None:
    assert T < seconds_until_takeover(0.01) < 1.3 * T
    assert 2 * T < seconds_until_takeover(1.0) < 8.5 * T
