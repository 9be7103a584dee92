from hypothesis import given
from hypothesis import strategies as st

from ringcast.discovery.transport.seal import WINDOW_SIZE, ReplayWindow


def accept(window: ReplayWindow, number: int) -> bool:
    """Check and mark a number, as a receiver does for an authentic datagram."""
    is_new = window.is_new(number)
    if is_new:
        window.mark(number)
    return is_new


@given(st.sets(st.integers(0, WINDOW_SIZE - 1)), st.integers(0, 2**64 - WINDOW_SIZE), st.data())
def test_within_the_window_each_number_passes_once_in_any_order(
    offsets: set[int], first: int, data: st.DataObject
) -> None:
    numbers = [first + offset for offset in sorted(offsets)]
    repeated = data.draw(st.lists(st.sampled_from(numbers), max_size=20)) if numbers else []
    window = ReplayWindow()
    accepted = [number for number in data.draw(st.permutations(numbers + repeated)) if accept(window, number)]
    assert sorted(accepted) == numbers


@given(st.lists(st.integers(0, 3 * WINDOW_SIZE) | st.integers(0, 2**64 - 1)))
def test_the_window_agrees_with_an_unbounded_model(numbers: list[int]) -> None:
    window = ReplayWindow()
    seen: set[int] = set()
    for number in numbers:
        is_recent = not seen or number > max(seen) - WINDOW_SIZE
        assert accept(window, number) == (is_recent and number not in seen)
        if is_recent:
            seen.add(number)


def test_an_unseen_number_older_than_the_window_is_refused() -> None:
    window = ReplayWindow()
    assert accept(window, 5000)
    assert not window.is_new(5000 - WINDOW_SIZE)
    assert window.is_new(5000 - WINDOW_SIZE + 1)


def test_checking_a_number_does_not_mark_it() -> None:
    window = ReplayWindow()
    assert window.is_new(7)
    assert window.is_new(7)
    assert accept(window, 3)


def test_a_leap_to_the_highest_number_costs_nothing_and_forgets_nothing() -> None:
    window = ReplayWindow()
    assert accept(window, 0)
    assert accept(window, 2**64 - 1)
    assert not window.is_new(2**64 - 1)
    assert not window.is_new(0)
    assert window.is_new(2**64 - WINDOW_SIZE)
