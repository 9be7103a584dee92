"""A walk sees each item that stays exactly once, and none that was added after it began."""

import random

import pytest

from ringcast.runtime.activation.placement.paged_list import PAGE, PagedList


@pytest.mark.parametrize("size", [0, 1, PAGE, 5 * PAGE + 3])
def test_a_walk_survives_additions_and_removals(size: int) -> None:
    rng, pages, seen = random.Random(size), PagedList[int](), list[int]()
    present = {item: pages.add(item) for item in range(size)}
    for new, item in enumerate(pages.walk(), size):
        seen.append(item)
        present[new] = pages.add(new)
        gone = rng.choice(list(present))
        pages.remove(gone, present.pop(gone))
    assert [item for item in seen if item in present] == [item for item in present if item < size]
    assert list(pages.walk()) == list(present)
    for item, page in present.items():
        pages.remove(item, page)
    assert not list(pages.walk())
    assert not pages._closed
