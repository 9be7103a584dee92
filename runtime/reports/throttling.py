"""When a CPU limit needs attention, and the words in which `status` and `doctor` say so."""

from .wording import percent

THROTTLED = 0.25
"""The fraction of scheduler periods at the limit from which a node counts as throttled."""

THROTTLING_ADVICE = (
    "The kernel then pauses all of its threads, so calls are slow, and it may lose its lease. "
    "Raise the limit, add nodes, or compute less in this process."
)


def throttling_text(limit: float, throttled: float) -> str:
    """Return the rest of a sentence about a node with a limit of so many cores."""
    cores = "1 core" if limit == 1 else f"{limit:.3g} cores"
    return f"was throttled by its CPU limit of {cores} in {percent(throttled)} of the last minute"
