"""The path under which pickles name parts of `workers.packing.arrays`; see `legacy.class_paths`."""

from ..workers.packing.arrays import ArraySharing, _copy, _read_only, _same

__all__ = ["ArraySharing", "_copy", "_read_only", "_same"]
