"""The table of the membership's traffic. It has only counts, so it is the same on every machine."""

from benchmarks.growth.protocol import SIZES, protocol_table


def table(is_quick: bool) -> str:
    return protocol_table((20,) if is_quick else SIZES)
