"""During a hold, a few messages per actor still pass, within a shared reserve."""

from ringcast.runtime.flow.in_flight import LIGHT, SMALL_BATCH
from ringcast.runtime.flow.trickle import FEW, Trickle


def lend_all(trickle: Trickle[object], route: object, size: int = 10) -> int:
    """Lend an actor as many messages as it may have; return how many."""
    count = 0
    while trickle.admits(route, size):
        trickle.lend(route, size)
        count += 1
    return count


def test_each_actor_gets_a_little_credit_that_refills_when_repaid() -> None:
    trickle = Trickle[object]()
    assert lend_all(trickle, "a") == 0
    trickle.open(1 << 20)
    assert lend_all(trickle, "a") == lend_all(trickle, "b") == FEW
    trickle.repay("a", 3)
    assert (lend_all(trickle, "a"), lend_all(trickle, "b")) == (3, 0)
    trickle.repay("a", 1000)
    trickle.repay("a", 1)
    trickle.repay("never sent", 1)
    assert lend_all(trickle, "a") == FEW
    trickle.clear()
    assert lend_all(trickle, "c") == 0


def test_half_of_the_reserve_is_for_actors_that_have_none() -> None:
    trickle = Trickle[object]()
    trickle.open(8 * FEW * LIGHT)
    assert [lend_all(trickle, n) for n in range(4 + 4 * FEW + 1)] == [FEW] * 4 + [1] * 4 * FEW + [0]
    trickle.repay(0, 1)
    assert lend_all(trickle, 0) == 0
    assert lend_all(trickle, "idle") == 1


def test_a_large_message_is_charged_by_size_and_sent_alone() -> None:
    trickle, large = Trickle[object](), SMALL_BATCH + 1
    trickle.open(20 * SMALL_BATCH)
    assert lend_all(trickle, "a", large) == 1
    assert lend_all(trickle, "a") == FEW - 1
    assert lend_all(trickle, "b") == FEW
    assert lend_all(trickle, "b", large) == 0
    assert lend_all(trickle, "c", 20 * SMALL_BATCH) == 0
    trickle.repay("a", 1)
    assert lend_all(trickle, "c", large) == 1
