"""During a hold, a few messages per actor still pass, within a shared reserve."""

from ringcast.runtime.flow.in_flight import LIGHT, SMALL_BATCH
from ringcast.runtime.flow.trickle import FEW, Trickle


def lend_all(loans: Trickle, route: object, size: int = 10) -> int:
    """Lend an actor as many messages as it may have; return how many."""
    count = 0
    while loans.admits(route, size):
        loans.lend(route, size)
        count += 1
    return count


def test_an_actor_has_a_few_and_gets_as_many_as_it_has_taken() -> None:
    loans = Trickle()
    assert lend_all(loans, "a") == 0
    loans.open(1 << 20)
    assert lend_all(loans, "a") == lend_all(loans, "b") == FEW
    loans.repay("a", 3)
    assert (lend_all(loans, "a"), lend_all(loans, "b")) == (3, 0)
    loans.repay("a", 1000)
    loans.repay("a", 1)
    loans.repay("never sent", 1)
    assert lend_all(loans, "a") == FEW
    loans.clear()
    assert lend_all(loans, "c") == 0


def test_half_of_the_reserve_is_for_actors_that_have_none() -> None:
    loans = Trickle()
    loans.open(8 * FEW * LIGHT)
    assert [lend_all(loans, n) for n in range(4 + 4 * FEW + 1)] == [FEW] * 4 + [1] * 4 * FEW + [0]
    loans.repay(0, 1)
    assert lend_all(loans, 0) == 0
    assert lend_all(loans, "idle") == 1


def test_what_is_not_small_counts_as_much_as_it_is_and_leaves_alone() -> None:
    loans, large = Trickle(), SMALL_BATCH + 1
    loans.open(20 * SMALL_BATCH)
    assert lend_all(loans, "a", large) == 1
    assert lend_all(loans, "a") == FEW - 1
    assert lend_all(loans, "b") == FEW
    assert lend_all(loans, "b", large) == 0
    assert lend_all(loans, "c", 20 * SMALL_BATCH) == 0
    loans.repay("a", 1)
    assert lend_all(loans, "c", large) == 1
