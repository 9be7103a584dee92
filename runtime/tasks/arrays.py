"""Where nodes of 0.11 look for parts of `workers.packing.arrays`; see `legacy.class_paths`. Until 0.13."""

from ..workers.packing.arrays import ArraySharing, _copy, _read_only, _same

__all__ = ["ArraySharing", "_copy", "_read_only", "_same"]
