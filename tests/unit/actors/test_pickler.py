"""Pickling the annotations of a method by value does not take its whole class along."""

import abc
import functools
import pickle
from annotationlib import Format
from collections.abc import Callable

from ringcast.actors.pickler import dumps


class Wrapper:
    def __init__(self, function: Callable[[int], int]) -> None:
        self.function = function
        functools.update_wrapper(self, function)

    def __call__(self, price: int) -> int:
        return self.function(price)


def test_the_wrapper_of_a_method_travels_without_the_namespace_of_its_class() -> None:
    class Pricing(abc.ABC):  # noqa: B024 - the namespace of any such class has an object that cannot be pickled
        Price = int

        def double(self, price: Price) -> int:
            return 2 * price

    arrived = pickle.loads(dumps(Wrapper(Pricing().double)))
    assert arrived(4) == 8
    assert arrived.__annotate__(Format.VALUE) == {"price": int, "return": int}
