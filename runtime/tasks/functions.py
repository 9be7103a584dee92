"""The name by which nodes of 0.12 pickle a function of `workers.packing.functions`. Until 0.14."""

from ..workers.packing.functions import _cached

__all__ = ["_cached"]
