"""A slow node repeats its requests less often, and a crowd of applicants spares a founder that is behind."""

import random

from ringcast.discovery.agreement.joining import Founding, Joiner
from ringcast.discovery.member import Member
from ringcast.discovery.messages.agreement import Charter
from ringcast.discovery.pace import MembershipPace
from ringcast.discovery.profile import LAN

ME = Member("m", "m:1", {}, 1)


def rounds_in_five_seconds(*, peers: int, delay: float = 0.0, has_target: bool = True) -> int:
    pace = MembershipPace(LAN)
    for _ in range(30):
        pace.record_delay(delay)
    joiner = Joiner(ME, LAN, random.Random(1), Founding(), Charter(), 0.0, pace)
    joiner.rounds.set_peers([f"p{number}:1" for number in range(peers)], 0.0)
    if has_target:
        joiner.set_target("x", ("p0:1",), 0.0)
    rounds = 0
    while (now := joiner.next_deadline()) < 5:
        rounds += bool(joiner.tick(now))
    return rounds


def test_only_a_crowd_backs_off_from_a_target_that_does_not_answer() -> None:
    assert rounds_in_five_seconds(peers=8) >= 12
    assert rounds_in_five_seconds(peers=9) <= 6


def test_a_slow_node_searches_and_applies_less_often() -> None:
    assert rounds_in_five_seconds(peers=2, delay=1.0) <= 8
    assert rounds_in_five_seconds(peers=2, delay=1.0, has_target=False) <= 5
