"""The path under which pickles name parts of `workers.packing.functions`; see `legacy.class_paths`."""

from ..workers.packing.functions import _cached

__all__ = ["_cached"]
