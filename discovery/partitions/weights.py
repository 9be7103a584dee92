"""The members' weights, which set their shares of the ring. No I/O and no clock.

Weights travel and are compared as whole hundredths, so that all platforms compute the same owners.
"""

from ..features import WEIGHT, listed_value
from ..member import Member, View, once_per_view

WEIGHT_MIN = 0.01
WEIGHT_MAX = 1000
"""The range of ``NodeConfig(weight=…)``. A ring has 1,024 partitions, so a wider one would gain nothing."""

USUAL_WEIGHT = 100
"""The weight 1, in hundredths."""

Weights = tuple[tuple[str, int], ...]
"""The ids of the members whose weight is not 1, each with its weight in hundredths."""


def hundredths(weight: float) -> int:
    """Return a weight in the unit in which rings use it."""
    return round(weight * USUAL_WEIGHT)


def weight_feature(weight: float) -> str:
    """Return the listed feature by which a node announces its weight."""
    return f"{WEIGHT}={hundredths(weight)}"


def weight_of(member: Member) -> int:
    """Return a member's weight in hundredths."""
    text = listed_value(member.features, WEIGHT) or ""
    # A malformed record must not keep the others from computing a ring.
    is_valid = text.isascii() and text.isdecimal() and 0 < int(text) <= hundredths(WEIGHT_MAX)
    return int(text) if is_valid else USUAL_WEIGHT


@once_per_view
def weights_in(view: View) -> Weights:
    """Return the weights that apply in a view. Members that host nothing must know them too, as they route calls."""
    return applicable_weights({member.id: weight_of(member) for member in view.members})


def applicable_weights(announced: dict[str, int]) -> Weights:
    """Return the weights that apply among members with these ids and these results of `weight_of`."""
    return tuple((node, weight) for node, weight in announced.items() if weight != USUAL_WEIGHT)
