import random

from ringcast.discovery.messages.effects import Dial
from ringcast.discovery.profile import LOCAL
from ringcast.discovery.sources.contacts import Contacts


def contacts() -> Contacts:
    return Contacts("me:1", LOCAL, random.Random(1))


def dials(core: Contacts, until: float) -> list[float]:
    """Tick from deadline to deadline, and return the times of the dials."""
    times: list[float] = []
    while (now := core.next_deadline()) <= until:
        times += [now for _ in core.tick(now)]
    return times


def test_a_found_address_is_dialled_at_once_and_then_with_backoff() -> None:
    core = contacts()
    core.found("a:1", 10.0)
    assert core.tick(10.0) == [Dial("a:1")]
    assert core.tick(10.1) == []
    times = dials(core, 10_000.0)
    assert times[0] < 10.0 + 0.26
    assert all(times[i + 1] - times[i] <= 1.25 * LOCAL.redial for i in range(len(times) - 1))
    assert times[-1] > 9_900.0
    assert times[-1] - times[-2] >= 0.75 * LOCAL.redial


def test_own_address_is_never_dialled() -> None:
    core = contacts()
    core.found("me:1", 10.0)
    core.remember("me:1", 10.0)
    assert core.next_deadline() == float("inf")
    assert len(core) == 0


def test_an_answer_slows_dialling_to_the_redial_interval() -> None:
    core = contacts()
    core.found("a:1", 10.0)
    core.tick(10.0)
    core.answered("a:1")
    assert core.next_deadline() >= 10.0 + 0.7 * LOCAL.redial
    core.answered("unknown:1")
    assert len(core) == 1


def test_hurrying_begins_the_backoff_again_only_where_it_has_ended() -> None:
    core = contacts()
    core.found("answered:1", 10.0)
    core.found("silent:1", 10.0)
    core.tick(10.0)
    core.answered("answered:1")
    core.hurry(10.1)
    assert core.tick(10.1) == [Dial("answered:1")]
    assert set(core.tick(10.1 + 1.25 * LOCAL.retry)) == {Dial("answered:1"), Dial("silent:1")}


def test_found_again_changes_nothing() -> None:
    core = contacts()
    core.found("a:1", 10.0)
    core.tick(10.0)
    core.found("a:1", 10.0)
    assert core.tick(10.0) == []


def test_the_dead_are_dialled_for_a_day_unless_discovery_shows_them() -> None:
    core = contacts()
    core.remember("dead:1", 10.0)
    core.remember("shown:1", 10.0)
    core.found("shown:1", 10.0)
    core.remember("shown:1", 10.0)
    assert core.tick(10.0) == []
    assert dials(core, 100.0)[0] == 10.0 + LOCAL.redial
    core.tick(10.0 + LOCAL.dead_remembered)
    assert len(core) == 1


def test_a_withdrawn_address_is_no_longer_dialled() -> None:
    core = contacts()
    core.found("a:1", 10.0)
    core.gone("a:1")
    core.gone("a:1")
    assert core.tick(10.0) == []


def test_a_lost_members_address_is_dialled_even_after_withdrawal() -> None:
    core = contacts()
    core.found("a:1", 10.0)
    core.remember("a:1", 20.0)
    core.gone("a:1")
    assert dials(core, 100.0)[-1] > 60.0
    core.tick(20.0 + LOCAL.dead_remembered)
    assert len(core) == 0
    # Only an address that is discovered again is dialled indefinitely.
    core.found("a:1", 10.0)
    core.remember("a:1", 20.0)
    core.tick(20.0 + LOCAL.dead_remembered)
    assert len(core) == 1


def test_discovery_cannot_fill_the_memory() -> None:
    core = contacts()
    for i in range(10_010):
        core.found(f"a:{i}", 10.0)
    assert len(core) == 10_000


def test_an_address_that_discovery_shows_anew_is_dialled_at_once() -> None:
    core = contacts()
    core.remember("a:1", 0.0)
    core.gone("a:1")
    core.found("a:1", 1.0)
    assert core.tick(1.0) == [Dial("a:1")]
    core.answered("a:1")
    core.found("a:1", 2.0)
    assert core.tick(2.0) == []


def test_an_eager_node_dials_a_lost_member_often_until_it_answers() -> None:
    core = Contacts("me:1", LOCAL, random.Random(1), is_eager=True)
    core.remember("a:1", 0.0)
    assert len(dials(core, 100.0)) >= 100 / (1.25 * LOCAL.lease)
    core.answered("a:1")
    assert len(dials(core, 200.0)) <= 100 / (0.75 * LOCAL.redial)
