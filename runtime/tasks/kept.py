"""The path under which pickles name parts of `workers.kept`; see `legacy.class_paths`."""

from ..workers.kept import Kept

__all__ = ["Kept"]
