"""Where nodes of 0.11 look for parts of `workers.packing.functions`; see `legacy.class_paths`. Until 0.13."""

from ..workers.packing.functions import _cached

__all__ = ["_cached"]
