"""What a node's report says of its devices, and of the work that waits for some."""

from typing import NotRequired, TypedDict

REFUSAL_SHOWN = 60.0
"""Seconds for which a refused job is reported."""


class DeviceRow(TypedDict):
    """One of a node's devices, with those on the whole machine who hold it or wait for it."""

    device: str
    size: int
    free: int
    holders: list[str]
    waiting: list[str]
    rests_for: NotRequired[list[str]]
    """The functions that keep failing on it, and succeed elsewhere."""


class DeviceWaitRow(TypedDict):
    """A function or a pool that waits for a device, as one node knows it."""

    who: str
    need: str
    age: float
    """Seconds since it got in line, which it does anew after each turn. With `is_refused`, since the last refusal."""
    waits_for: str
    is_stuck: bool
    """Whether the end of tasks and jobs would not help, because actors have the devices or no member has any."""
    is_refused: NotRequired[bool]
    """Present for a job's function that no member could run. Nothing may be waiting, because `enqueue` refuses it."""
    advice: NotRequired[str]
    """What to do, if a further device would not help."""
    queue: NotRequired[str]
    """For a job's function, the name of its queue."""
