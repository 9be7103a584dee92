"""The plot of the manual's page on overload. It uses virtual time, so it is the same on every machine."""

from benchmarks.overload import goodput


def plot(is_quick: bool) -> str:
    return goodput.plot((0.5, 2.0)) if is_quick else goodput.plot()
