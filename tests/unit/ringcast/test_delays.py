from itertools import islice
from random import Random

from ringcast._timing.delays import delays


def test_pauses_double_up_to_the_limit() -> None:
    assert list(islice(delays(0.25, 1.5), 5)) == [0.25, 0.5, 1.0, 1.5, 1.5]
    assert next(delays(3.0, 1.0)) == 1.0


def test_jitter_spreads_pauses_without_adding_up() -> None:
    pauses = list(islice(delays(1.0, 1.0, Random(0)), 1000))
    assert 0.5 <= min(pauses) < 0.6 < 1.4 < max(pauses) <= 1.5
