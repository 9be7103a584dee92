"""The names by which nodes of 0.12 pickle the functions of `workers.packing.arrays`. Until 0.14."""

from ..workers.packing.arrays import _copy, _read_only, _same

__all__ = ["_copy", "_read_only", "_same"]
